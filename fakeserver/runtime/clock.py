"""The monotonic clock shared by all fake servers on a machine. It counts time spent suspended."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

from palclient.platforms.clock import monotonic

now_s = monotonic
"""Return the monotonic time in seconds.

All timeouts use this, because unlike ``time.monotonic``, it keeps running when a test freezes time.
"""

wall_s: Callable[[], float] = time.time
"""Return the Unix time in seconds. It may jump at any moment."""


def wall_epoch_s() -> float:
    """Return the Unix time at which ``now_s`` was 0."""
    return wall_s() - now_s()


@cache
def boot_id() -> str:
    """Return the kernel's boot ID, falling back to the approximate boot time."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return f"{wall_epoch_s():.0f}"


def is_same_boot(first: str, second: str) -> bool:
    """Whether two boot IDs refer to the same boot. When in doubt, assume a reboot (E2)."""
    if first.isdecimal() and second.isdecimal():
        # Allow for small clock adjustments. No machine boots twice within five seconds.
        return abs(int(first) - int(second)) < 5
    return first == second


class NodeClock:
    """A node's local clock, which follows ``now_s`` unless a fault changes its rate."""

    def __init__(self) -> None:
        self._rate = 1.0
        self._real_base_s = self._local_base_s = now_s()

    def now_s(self) -> float:
        """Return the reading of this clock, in seconds."""
        return self._local_base_s + (now_s() - self._real_base_s) * self._rate

    def seconds_until(self, reading_s: float) -> float:
        """Return the real time in seconds until this clock reaches ``reading_s``."""
        return (reading_s - self.now_s()) / self._rate

    def set_rate(self, rate: float) -> None:
        """Run ``rate`` times as fast from now on. The reading does not jump."""
        self._local_base_s = self.now_s()
        self._real_base_s = now_s()
        self._rate = rate
