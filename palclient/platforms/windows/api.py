"""Declare functions of Windows."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from ctypes.wintypes import BOOL, HANDLE
from typing import Any

assert sys.platform == "win32"

INVALID_HANDLE = HANDLE(-1).value
_SHARING_VIOLATION = 32


def declare(name: str, result: Any, *arguments: Any) -> Callable[..., Any]:
    """Return the function ``library.Name``.

    It is not taken from ``ctypes.windll``, whose declarations are shared with the application.
    """
    library, function = name.split(".")
    prototype = ctypes.WINFUNCTYPE(result, *arguments, use_last_error=True)
    return prototype((function, ctypes.WinDLL(library)))


def check(result: int | None, path: str | None = None) -> int:
    """Return the result of a call, or raise its OSError if the result means failure."""
    if not result or result == INVALID_HANDLE:
        code = ctypes.get_last_error()
        text = ctypes.FormatError(code).rstrip(". \r\n")
        raise OSError(
            None,
            "it is in use by another program" if code == _SHARING_VIOLATION else text,
            path,
            code,
        )
    return result


close_handle = declare("kernel32.CloseHandle", BOOL, HANDLE)
