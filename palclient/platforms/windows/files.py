"""Open, lock and replace files, preserving Windows error codes.

Replacing a file takes two renames. If ``redirect`` is killed between them, the next run restores
the file from ``.palclient-*.tmp.old``.
"""

from __future__ import annotations

import ctypes
import msvcrt
import os
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

assert sys.platform == "win32"

from palclient.platforms.windows.api import check, declare

GENERIC_READ = 0x80000000
GENERIC_WRITE = 0x40000000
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
    """Acquire a shared lock on one byte. ``msvcrt.locking`` only supports exclusive locks.

    Raises PermissionError if another process holds an exclusive lock.
    """
    handle = msvcrt.get_osfhandle(descriptor)
    overlapped = _Overlapped(offset=offset)
    check(_lock_file(handle, _LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, ctypes.byref(overlapped)))


def open_to_read(path: str) -> int:
    """Open an existing file for reading, and return its descriptor."""
    handle = check(create_file(path, GENERIC_READ, SHARE_ALL, None, _OPEN_EXISTING, 0, None), path)
    return msvcrt.open_osfhandle(handle, os.O_RDONLY | os.O_NOINHERIT)


def replace(new: str, target: str, backup: str, *, keep_access_list: bool) -> None:
    """Replace ``target`` with ``new``, keeping its attributes. The old file becomes ``backup``."""
    flags = 0 if keep_access_list else _IGNORE_MERGE_AND_ACL_ERRORS
    check(_replace_file(target, new, backup, flags, None, None), target)
