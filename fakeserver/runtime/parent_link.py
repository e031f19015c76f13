"""End a node process when its parent process ends."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache


class ParentExitedError(Exception):
    """The parent process ended before ``die_with_parent`` took effect."""


def die_with_parent(parent_pid: int) -> None:
    """On Linux, end this process with the thread that started it. Raises ParentGone."""
    if sys.platform == "linux":
        set_parent_death_signal = 1  # PR_SET_PDEATHSIG of <linux/prctl.h>
        prctl, get_errno = load_prctl()
        if prctl(set_parent_death_signal, int(signal.SIGKILL), 0, 0, 0) != 0:
            raise OSError(get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
        if os.getppid() != parent_pid:
            raise ParentExitedError


@cache
def load_prctl() -> tuple[Callable[..., int], Callable[[], int]]:
    """Return the system call and a function that returns its errno. Loading takes milliseconds."""
    import ctypes

    return ctypes.CDLL(None, use_errno=True).prctl, ctypes.get_errno


def watch_commands(
    descriptor: int, *, on_line: Callable[[str], object], on_eof: Callable[[], object]
) -> threading.Thread:
    """Read the parent's pipe on a daemon thread, which the main thread cannot delay."""

    def read() -> None:
        rest = b""
        while chunk := os.read(descriptor, 4096):
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                on_line(line.decode("utf-8"))
        on_eof()

    thread = threading.Thread(target=read, name="fakeserver parent pipe", daemon=True)
    thread.start()
    return thread
