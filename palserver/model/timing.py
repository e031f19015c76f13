"""Failover time, lease TTLs and polling intervals. All times are in seconds."""

from __future__ import annotations

import math

NEVER = math.inf
LONG_AGO = -math.inf
HOUR_S = 3600.0
DAY_S = 24 * HOUR_S

DEFAULT_HEARTBEAT_INTERVAL_S = 20.0
"""The default for the license file's HEARTBEAT_INTERVAL (T10)."""

CLOCK_DRIFT_MARGIN = 0.02
"""The allowance for clock drift: clients expire a lease 2% early, and the server 2% late."""

MIN_TOMBSTONE_LIFETIME_S = 60.0
"""Tombstones last one TTL, but at least this long, to outlive any request still in flight."""

MAX_QUEUE_POLL_INTERVAL_S = 5.0
"""The maximum polling interval for a queued checkout."""

MASTER_LEASE_FRACTION = 0.95
"""The fraction of the failover time for which a master may serve after each confirmation.

Its successor waits the full failover time, but on a different clock. If one clock is 2% fast and
the other 2% slow, only 0.98 / 1.02 = 0.96 of that time is safe. Any more could cause split-brain.
"""

MIN_REMAINING_TTL_FRACTION = 0.646
"""The minimum fraction of a lease's TTL that remains when a renewal finds the master down."""


def to_day_number(wall_s: float) -> int:
    """Return the UTC day of a Unix time, counted from 1970."""
    return int(wall_s // DAY_S)


def failover_s(heartbeat_s: float, interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S) -> float:
    """Return how long a server must be unresponsive before it is considered down (E in T10).

    Args:
        heartbeat_s: The actual time between heartbeats.
        interval_s: The nominal interval in the license file, which is scaled to ``heartbeat_s``.
    """
    return (3 * interval_s + (interval_s - 1)) * heartbeat_s / interval_s


def min_ttl_for_failover_s(failover_s: float) -> float:
    """Return the shortest TTL with which a client's lease survives a failover.

    The time left on the lease must cover the failover plus the client's overhead: one request,
    min(5, ttl/12); two probes, min(0.5, ttl/24) each; and jitter, min(1, ttl/12). The overhead is
    the minimum of three linear functions of the TTL, so solve for each and take the smallest.
    """
    return min(
        failover_s / (MIN_REMAINING_TTL_FRACTION - 3 / 12),  # overhead = 3 * ttl/12
        (failover_s + 2) / (MIN_REMAINING_TTL_FRACTION - 1 / 12),  # overhead = 2 + ttl/12
        (failover_s + 7) / MIN_REMAINING_TTL_FRACTION,  # overhead = 7
    )


def clamp_ttl_s(requested_s: float, *, ttl_s: float, failover_s: float) -> float:
    """Raise a requested TTL enough to survive a failover, then cap it at the server's ``ttl_s``.

    The cap limits how long a client can keep using a seat that the server has released or lost.
    """
    return min(max(requested_s, min_ttl_for_failover_s(failover_s)), ttl_s)


def with_drift_margin_s(ttl_s: float) -> float:
    """Return how long the master reserves a seat after a renewal.

    This exceeds the TTL, so that a client with a slow clock never uses a seat that was released.
    """
    return ttl_s * (1 + CLOCK_DRIFT_MARGIN)


def queue_poll_interval_s(ttl_s: float) -> float:
    """Return how often a queued checkout should poll."""
    return min(MAX_QUEUE_POLL_INTERVAL_S, ttl_s / 12)
