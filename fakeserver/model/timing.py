"""Default timings of a fake triad, and TTL validation. Times are in seconds."""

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
    """Return the shortest TTL that survives a failover, rounded up to whole milliseconds."""
    return math.ceil(min_ttl_for_failover_s(failover_s(heartbeat_s, interval_s)) * 1000) / 1000


def check_ttl(
    ttl_s: float, heartbeat_s: float, interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S
) -> None:
    """Raise ValueError if the TTL is so short that leases could expire during a failover."""
    failover = failover_s(heartbeat_s, interval_s)
    # A client's time to find the new master: one request timeout at the old master, two probe
    # intervals, and renewal jitter.
    search_s = min(5.0, ttl_s / 12) + 2 * min(0.5, ttl_s / 24) + min(1.0, ttl_s / 12)
    remaining_s = MIN_REMAINING_TTL_FRACTION * ttl_s
    if remaining_s < failover + search_s:
        raise ValueError(
            f"ttl_s={ttl_s:g} is too short for heartbeat_s={heartbeat_s:g}: a lease has"
            f" {remaining_s:.3f} s left when its renewal fails, but finding the new master can take"
            f" {failover + search_s:.3f} s (failover {failover:.3f} s, search {search_s:.3f} s)."
            f" Use at least ttl_s={default_ttl_s(heartbeat_s, interval_s):g}."
        )
