"""Open and replace files, with the error codes of Windows."""

from __future__ import annotations

import ctypes
import msvcrt
import os
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

assert sys.platform == "win32"

from palclient.platforms.windows.api import check, declare

GENERIC_READ, GENERIC_WRITE = 0x80000000, 0x40000000
SHARE_ALL = 7
_OPEN_EXISTING = 3
_IGNORE_MERGE_AND_ACL_ERRORS = 2 | 4
_LOCKFILE_FAIL_IMMEDIATELY = 1

create_file = declare(
    "kernel32.CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE
)
_replace_file = declare("kernel32.ReplaceFileW", BOOL, *[LPCWSTR] * 3, DWORD, LPVOID, LPVOID)
_lock_file = declare("kernel32.LockFileEx", BOOL, HANDLE, *[DWORD] * 4, LPVOID)


class _Overlapped(ctypes.Structure):
    _fields_ = (
        ("internal", LPVOID),
        ("internal_high", LPVOID),
        ("offset", ctypes.c_uint64),
        ("event", HANDLE),
    )


def lock_shared(descriptor: int, offset: int) -> None:
    """Lock one byte against exclusive locks, which are all that ``msvcrt.locking`` has.

    Raises PermissionError if another has such a lock.
    """
    handle, place = msvcrt.get_osfhandle(descriptor), _Overlapped(offset=offset)
    check(_lock_file(handle, _LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, ctypes.byref(place)))


def open_to_read(path: str) -> int:
    """Return a descriptor of an existing file."""
    handle = check(create_file(path, GENERIC_READ, SHARE_ALL, None, _OPEN_EXISTING, 0, None), path)
    return msvcrt.open_osfhandle(handle, os.O_RDONLY | os.O_NOINHERIT)


def replace(new: str, target: str, backup: str, *, keep_access_list: bool) -> None:
    """Give ``new`` the attributes of ``target``; rename that to ``backup``, and ``new`` to it."""
    flags = 0 if keep_access_list else _IGNORE_MERGE_AND_ACL_ERRORS
    check(_replace_file(target, new, backup, flags, None, None), target)
