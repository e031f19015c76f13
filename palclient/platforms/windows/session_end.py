"""Act before Windows ends this process: at a closed console, a logoff or a shutdown.

The process ends as soon as its handler returns, so Python's signal handlers, which run later on
the main thread, are too late. Logoff and shutdown reach a process that has loaded user32.dll only
as a message to a top-level window.
"""

from __future__ import annotations

import atexit
import ctypes
import os
import sys
import threading
from collections.abc import Callable
from ctypes.wintypes import (
    ATOM,
    BOOL,
    DWORD,
    HANDLE,
    HWND,
    INT,
    LPARAM,
    LPCWSTR,
    LPVOID,
    MSG,
    UINT,
    WPARAM,
)
from functools import cache

assert sys.platform == "win32"

from palclient.platforms.windows.api import declare

_CLOSE, _LOGOFF, _SHUTDOWN = 2, 5, 6
_WM_CLOSE, _WM_QUIT, _WM_ENDSESSION = 0x10, 0x12, 0x16
_ENDSESSION_CLOSEAPP = 1
_WINDOW_S = 5.0  # to create or to destroy the window

_MESSAGE = (HWND, UINT, WPARAM, LPARAM)
_set_handler = declare("kernel32.SetConsoleCtrlHandler", BOOL, LPVOID, BOOL)
_get_session = declare("kernel32.ProcessIdToSessionId", BOOL, DWORD, LPVOID)
_register_class = declare("user32.RegisterClassW", ATOM, LPVOID)
_create_window = declare(
    "user32.CreateWindowExW", HWND, DWORD, LPCWSTR, LPCWSTR, DWORD, *[INT] * 4, *[HANDLE] * 4
)
_destroy_window = declare("user32.DestroyWindow", BOOL, HWND)
_get_message = declare("user32.GetMessageW", INT, LPVOID, HWND, UINT, UINT)
_dispatch = declare("user32.DispatchMessageW", LPARAM, LPVOID)
_post_to_thread = declare("user32.PostThreadMessageW", BOOL, DWORD, UINT, WPARAM, LPARAM)
_default_procedure = declare("user32.DefWindowProcW", LPARAM, *_MESSAGE)
_Procedure = ctypes.WINFUNCTYPE(LPARAM, *_MESSAGE)

_actions: list[Callable[[], object]] = []
_acting = threading.Lock()


class _WindowClass(ctypes.Structure):
    _fields_ = (
        ("style", UINT),
        ("procedure", _Procedure),
        ("extra_bytes", INT * 2),
        ("resources", HANDLE * 5),
        ("name", LPCWSTR),
    )


def register(action: Callable[[], object]) -> None:
    """Call ``action`` at the end of the session."""
    if action not in _actions:
        _actions.append(action)
    _listen()


def _act() -> None:
    # The second notice must wait for the first, or its return would end the process.
    with _acting:
        while _actions:
            _actions.pop()()


def _on_console_event(event: int) -> bool:
    # A service is told of the logoff of any user, and goes on running.
    if event in {_CLOSE, _SHUTDOWN} or (event == _LOGOFF and not _is_service()):
        _act()
    return False  # the other handlers run as well


def _on_message(window: int, message: int, is_ending: int, reason: int) -> int:
    # An installer sends CLOSEAPP as a request, which the application may ignore.
    if message == _WM_ENDSESSION and is_ending and reason != _ENDSESSION_CLOSEAPP:
        _act()
    return (
        0 if message == _WM_CLOSE else int(_default_procedure(window, message, is_ending, reason))
    )


_handler = ctypes.WINFUNCTYPE(BOOL, DWORD)(_on_console_event)
_class = _WindowClass(procedure=_Procedure(_on_message), name="palclient-session")


def _is_service() -> bool:
    session = DWORD()
    return bool(_get_session(os.getpid(), ctypes.byref(session))) and session.value == 0


@cache
def _listen() -> None:
    _set_handler(_handler, True)
    created = threading.Event()
    thread = threading.Thread(target=_keep_window, args=(created,), name=_class.name, daemon=True)
    thread.start()
    created.wait(_WINDOW_S)
    atexit.register(_stop_listening, thread)


def _stop_listening(thread: threading.Thread) -> None:
    """Keep Windows from calling into an interpreter that has ended."""
    _set_handler(_handler, False)
    _post_to_thread(thread.native_id, _WM_QUIT, 0, 0)
    thread.join(_WINDOW_S)


def _keep_window(created: threading.Event) -> None:
    """Answer the messages of a hidden window. A process without a desktop gets none."""
    _register_class(ctypes.byref(_class))
    window = _create_window(0, _class.name, None, *[0] * 9)
    created.set()
    message = ctypes.byref(MSG())
    while window and _get_message(message, None, 0, 0) > 0:
        _dispatch(message)
    _destroy_window(window)
