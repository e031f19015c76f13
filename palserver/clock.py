"""The two clocks of a server: the wall clock, which can be set, and elapsed time, which cannot."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple

from palclient.platforms.clock import monotonic


class Clock(NamedTuple):
    """Where `wall_s` and `elapsed_s` get their readings."""

    wall_s: Callable[[], float]
    elapsed_s: Callable[[], float]


CLOCK_OVERRIDE: ContextVar[Clock | None] = ContextVar("clock", default=None)
"""Replaces the system's clock. Tasks and timers inherit it, so each server can have its own."""


def wall_s() -> float:
    """Return the seconds since 1970."""
    clock = CLOCK_OVERRIDE.get()
    return time.time() if clock is None else clock.wall_s()


def elapsed_s() -> float:
    """Return the seconds since some moment before the start of this process."""
    clock = CLOCK_OVERRIDE.get()
    return monotonic() if clock is None else clock.elapsed_s()
