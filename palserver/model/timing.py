"""How long a failover, a lease and the pause between polls last. All times are in seconds."""

from __future__ import annotations

import math

NEVER = math.inf
LONG_AGO = -math.inf
HOUR_S = 3600.0

DEFAULT_HEARTBEAT_INTERVAL_S = 20.0
"""HEARTBEAT_INTERVAL of a license file that does not set it (T10)."""

CLOCK_DRIFT_MARGIN = 0.02
"""How far two clocks may drift apart. A client counts 2 % short; a seat is freed 2 % late."""

MIN_TOMBSTONE_LIFETIME_S = 60.0
"""A returned id stays dead for one ttl, and at least this long: no request travels for a minute."""

MAX_QUEUE_POLL_INTERVAL_S = 5.0
"""The longest time between two polls of a queued checkout."""

MASTER_LEASE_FRACTION = 0.95
"""For which share of the failover time a master serves after its mastership was confirmed.

Its successor waits for the whole failover time, by another clock. If one clock is 2 % fast and the
other 2 % slow, 0.98 / 1.02 = 0.96 of that time is left. With a larger share both could serve at
once.
"""

MIN_REMAINING_TTL_FRACTION = 0.646
"""What is left of a lease's ttl, at least, when its renewal fails because the master is gone."""


def failover_s(heartbeat_s: float, interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S) -> float:
    """Return the failover time E: how long a server must be silent to count as lost (T10).

    Args:
        heartbeat_s: Real seconds between two heartbeats.
        interval_s: The license file's interval, which ``heartbeat_s`` stands for.
    """
    return (3 * interval_s + (interval_s - 1)) * heartbeat_s / interval_s


def min_ttl_for_failover_s(failover_s: float) -> float:
    """The shortest lease that outlives a failover of ``failover_s`` seconds.

    A lease must satisfy 0.646 * ttl >= failover + attempt + 2 * probe + spread with attempt =
    min(5, ttl/12), probe = min(0.5, ttl/24) and spread = min(1, ttl/12). The difference of both
    sides grows with the ttl in three straight pieces, each steeper than the one before, so the
    smallest solution is the smallest of the three.
    """
    return min(
        failover_s / (MIN_REMAINING_TTL_FRACTION - 3 / 12),
        (failover_s + 2) / (MIN_REMAINING_TTL_FRACTION - 1 / 12),
        (failover_s + 7) / MIN_REMAINING_TTL_FRACTION,
    )


def clamp_ttl_s(asked_s: float, *, ttl_s: float, failover_s: float) -> float:
    """The ttl to grant: the requested one, at least what outlives a failover, at most ``ttl_s``.

    A client cannot get more than the server's ttl, which bounds how long a seat stays in use after
    the server has freed or forgotten it.
    """
    return min(max(asked_s, min_ttl_for_failover_s(failover_s)), ttl_s)


def with_drift_margin_s(ttl_s: float) -> float:
    """How long a seat stays taken after a renewal, by the master's clock.

    That is longer than the ttl, or a client with a slow clock would still use a seat that is free.
    """
    return ttl_s * (1 + CLOCK_DRIFT_MARGIN)


def queue_poll_interval_s(ttl_s: float) -> float:
    """When a queued checkout should ask again."""
    return min(MAX_QUEUE_POLL_INTERVAL_S, ttl_s / 12)
