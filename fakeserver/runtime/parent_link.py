"""Ties a node process to its parent: reads its commands, and exits when it does."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache


class ParentExitedError(Exception):
    """The parent process exited before ``die_with_parent`` took effect."""


def die_with_parent(parent_pid: int) -> None:
    """On Linux, kill this process when its parent thread exits. Raises ParentExitedError."""
    if sys.platform == "linux":
        set_parent_death_signal = 1  # PR_SET_PDEATHSIG of <linux/prctl.h>
        prctl, get_errno = load_prctl()
        if prctl(set_parent_death_signal, int(signal.SIGKILL), 0, 0, 0) != 0:
            raise OSError(get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
        if os.getppid() != parent_pid:
            raise ParentExitedError


@cache
def load_prctl() -> tuple[Callable[..., int], Callable[[], int]]:
    """Return ``prctl`` and ``get_errno``. They are cached, because loading takes milliseconds."""
    import ctypes

    return ctypes.CDLL(None, use_errno=True).prctl, ctypes.get_errno


def watch_commands(
    descriptor: int, *, on_line: Callable[[str], object], on_eof: Callable[[], object]
) -> threading.Thread:
    """Read lines from the parent's pipe on a daemon thread, so a busy node still notices EOF."""

    def read() -> None:
        partial_line = b""
        while chunk := os.read(descriptor, 4096):
            *lines, partial_line = (partial_line + chunk).split(b"\n")
            for line in lines:
                on_line(line.decode("utf-8"))
        on_eof()

    thread = threading.Thread(target=read, name="fakeserver parent pipe", daemon=True)
    thread.start()
    return thread
