"""The clock that all fake servers of a machine share. It includes the time the machine slept."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

from palclient.platforms.clock import monotonic

now_s = monotonic
"""Return the reading of the clock, in seconds.

All waits use it: unlike ``time.monotonic``, it goes on while a test freezes the time.
"""

wall_s: Callable[[], float] = time.time
"""Return the wall clock, in seconds since 1970. It can be set at any time."""


def wall_epoch_s() -> float:
    """Return the wall clock (seconds since 1970) at which ``now_s`` was 0."""
    return wall_s() - now_s()


@cache
def boot_id() -> str:
    """Return the kernel's id of the current boot, or else the time at which the clock was 0."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return f"{wall_epoch_s():.0f}"


def is_same_boot(name: str, other: str) -> bool:
    """Whether two ``boot_id`` are from the same boot. If in doubt, they are not (E2)."""
    if name.isdecimal() and other.isdecimal():
        # The wall clock is corrected in small steps, and no machine boots twice within five
        # seconds.
        return abs(int(name) - int(other)) < 5
    return name == other


class NodeClock:
    """A node's own clock: ``now_s``, unless a test changes its rate (F)."""

    def __init__(self) -> None:
        self._rate = 1.0
        self._began_s = self._shown_s = now_s()

    def now_s(self) -> float:
        """Return the reading of this clock, in seconds."""
        return self._shown_s + (now_s() - self._began_s) * self._rate

    def seconds_until(self, reading_s: float) -> float:
        """Return the true seconds until the clock reaches this reading."""
        return (reading_s - self.now_s()) / self._rate

    def set_rate(self, rate: float) -> None:
        """Run ``rate`` times as fast from now on. The reading does not jump."""
        self._shown_s, self._began_s = self.now_s(), now_s()
        self._rate = rate
