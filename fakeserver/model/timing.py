"""The heartbeat of a fake triad, and the ttl that fits it. All times in seconds."""

from __future__ import annotations

import math

from palserver.model.timing import (
    DEFAULT_HEARTBEAT_INTERVAL_S,
    MIN_REMAINING_TTL_FRACTION,
    failover_s,
    min_ttl_for_failover_s,
)

DEFAULT_HEARTBEAT_S = 0.1
"""The real time between two heartbeats of a fake triad."""


def default_ttl_s(heartbeat_s: float, interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S) -> float:
    """The smallest ttl that outlives a failover, rounded up to whole milliseconds."""
    return math.ceil(min_ttl_for_failover_s(failover_s(heartbeat_s, interval_s)) * 1000) / 1000


def check_ttl(
    ttl_s: float, heartbeat_s: float, interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S
) -> None:
    """Raise ValueError, with the numbers, for a ttl that a failover can outlast."""
    failover = failover_s(heartbeat_s, interval_s)
    # One attempt at the old master, two probe periods, and the spread of renewals in time.
    search_s = min(5.0, ttl_s / 12) + 2 * min(0.5, ttl_s / 24) + min(1.0, ttl_s / 12)
    left_s = MIN_REMAINING_TTL_FRACTION * ttl_s
    if left_s < failover + search_s:
        raise ValueError(
            f"ttl_s={ttl_s:g} is too short for heartbeat_s={heartbeat_s:g}: a lease has"
            f" {left_s:.3f} s left when its renewal fails, and finding the new master can take"
            f" {failover + search_s:.3f} s (failover {failover:.3f} s, search {search_s:.3f} s)."
            f" Use at least ttl_s={default_ttl_s(heartbeat_s, interval_s):g}."
        )
