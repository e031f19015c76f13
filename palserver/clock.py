"""The server's wall clock and monotonic clock, which tests can override."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple

from palclient.platforms.clock import monotonic


class Clock(NamedTuple):
    """The time sources for `wall_s` and `elapsed_s`."""

    wall_s: Callable[[], float]
    elapsed_s: Callable[[], float]


CLOCK_OVERRIDE: ContextVar[Clock | None] = ContextVar("clock", default=None)
"""Overrides the system clocks. Tasks and timers inherit it, so each server can have its own."""


def wall_s() -> float:
    """Return the Unix time in seconds."""
    clock = CLOCK_OVERRIDE.get()
    return time.time() if clock is None else clock.wall_s()


def elapsed_s() -> float:
    """Return monotonic time in seconds, measured from a point before this process started."""
    clock = CLOCK_OVERRIDE.get()
    return monotonic() if clock is None else clock.elapsed_s()
