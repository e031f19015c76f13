"""Consoles and pipes."""

from __future__ import annotations

import msvcrt
import signal
import sys
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID

assert sys.platform == "win32"

from palclient.platforms.windows.api import declare

_PROCESS_ESCAPES = 1 | 4  # ENABLE_PROCESSED_OUTPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING

_get_mode = declare("kernel32.GetConsoleMode", BOOL, HANDLE, LPVOID)
_set_mode = declare("kernel32.SetConsoleMode", BOOL, HANDLE, DWORD)
_peek = declare("kernel32.PeekNamedPipe", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID, LPVOID)


def enable_escapes(descriptor: int) -> bool:
    """Switch a console to escape sequences. False for an old console, and for NUL."""
    handle, mode = msvcrt.get_osfhandle(descriptor), DWORD()
    return bool(_get_mode(handle, byref(mode)) and _set_mode(handle, mode.value | _PROCESS_ESCAPES))


def send_break(group: int) -> None:
    """Send Ctrl-Break to a process group, if it shares our console.

    Without a console, ``os.kill`` of Python 3.11 would go on to kill the process.
    """
    declare("kernel32.GenerateConsoleCtrlEvent", BOOL, DWORD, DWORD)(signal.CTRL_BREAK_EVENT, group)


def is_readable(pipe: int) -> bool:
    """Whether a pipe has data or has ended."""
    waiting = DWORD()
    return (
        not _peek(msvcrt.get_osfhandle(pipe), None, 0, None, byref(waiting), None)
        or waiting.value > 0
    )
