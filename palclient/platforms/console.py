"""Terminals and pipes, and the end of the user's session."""

from __future__ import annotations

import errno
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO


def enable_escapes(terminal: TextIO) -> bool:
    """Make a terminal obey escape sequences, and return whether it does."""
    if sys.platform == "win32":
        from palclient.platforms.windows import console

        # A terminal without a descriptor is an emulation, as in an IDE.
        with suppress(OSError):
            return console.enable_escapes(terminal.fileno())
    return True


def is_closed_pipe(error: OSError) -> bool:
    """Whether a write failed because nobody reads the pipe any more. Windows says EINVAL."""
    closed = {errno.EPIPE, errno.EINVAL} if sys.platform == "win32" else {errno.EPIPE}
    return error.errno in closed


def wait_readable(pipe: int, limit_s: float) -> bool:
    """Wait for data or the end of a pipe; return False after ``limit_s`` seconds."""
    if sys.platform == "win32":
        from palclient.platforms.clock import monotonic
        from palclient.platforms.windows.console import is_readable

        deadline = monotonic() + limit_s
        while not is_readable(pipe) and monotonic() < deadline:
            time.sleep(0.001)
        return is_readable(pipe)
    import select

    waiting = select.poll()  # select() fails for descriptors above 1023
    waiting.register(pipe, select.POLLIN)
    return bool(waiting.poll(limit_s * 1000))


def call_at_session_end(action: Callable[[], object]) -> None:
    """On Windows, call ``action`` when the console is closed, at logoff and at shutdown.

    It runs once, on another thread, and has about 5 s; then Windows ends the process. Other
    systems send SIGHUP or SIGTERM instead.
    """
    if sys.platform == "win32":
        from palclient.platforms.windows.session_end import register

        register(action)
