"""The times that follow from a ttl: how long a lease is valid, when to renew, how long to try.

They must fit each other. ``ttl_check.py`` compares them with the failover time of the triad.
"""

from __future__ import annotations

# Clocks may differ by 2 % in speed, so a lease is trusted for this share of its ttl.
CLOCK_MARGIN = 0.98
MAX_GUARD_S = 0.25

# A renewal is due between this share of ttl/3 and all of it.
EARLY = 0.9

# Systems repeat a lost SYN after 1 s (RFC 6298). These limits leave time for the reply to the
# second SYN.
CONNECT_S = 1.2
SURVIVES_LOST_SYN_S = 1.3

LONGEST_ATTEMPT_S = 5.0
# The first, the second and any later attempt in a row at one node, while no ttl is known.
ATTEMPTS_WITHOUT_TTL_S = (SURVIVES_LOST_SYN_S, 3.0, LONGEST_ATTEMPT_S)
# The longest attempt, in twelfths of the ttl, that fits between a renewal and the lease's expiry.
MOST_TWELFTHS = 4
# The limit after a single short attempt; a new connection over a slow path needs this long.
LAST_TWELFTHS = 5
# One round trip to connect and one for the request, plus 25 %.
ROUND_TRIPS = 2.5


def attempt_s(ttl_s: float | None, failures: int = 0, round_trip_s: float = 0.0) -> float:
    """Return how long to wait for an answer of a node that is thought to be master.

    A first attempt is short: the connection may be dead. Later ones are longer, or a node behind a
    slow path would never answer in time. That delays no failover: the other nodes are asked
    meanwhile.

    Args:
        ttl_s: The ttl of the leases that depend on the answer; None when none is known.
        failures: How many attempts in a row the node left unanswered before this one.
        round_trip_s: The measured round-trip time to the triad.
    """
    if ttl_s is None:
        usual_s = ATTEMPTS_WITHOUT_TTL_S[min(failures, len(ATTEMPTS_WITHOUT_TTL_S) - 1)]
        return usual_s + ROUND_TRIPS * round_trip_s
    usual_s = ttl_s / 12 * min(failures + 1, MOST_TWELFTHS)
    needed_s = ROUND_TRIPS * round_trip_s
    if failures or usual_s >= 1:
        needed_s = max(needed_s, SURVIVES_LOST_SYN_S)
    return min(LONGEST_ATTEMPT_S, max(usual_s, min(needed_s, ttl_s / 12 * LAST_TWELFTHS)))


def valid_until(sent_at: float, ttl_s: float, waited_s: float) -> float:
    """Return until when a seat counts as held, by a clock that may be slow.

    Args:
        sent_at: When the request was *sent* that the master confirmed.
        ttl_s: How long the master keeps the seat unrenewed.
        waited_s: How long the request was parked at the master before that.
    """
    return sent_at + CLOCK_MARGIN * (waited_s + ttl_s) - min(MAX_GUARD_S, ttl_s / 20)


def renewal_due_at(confirmed_at: float, ttl_s: float, spread: float) -> float:
    """Return when to renew; ``spread`` is 0 for as early as possible, 1 for as late."""
    return confirmed_at + ttl_s / 3 * (EARLY + (1 - EARLY) * spread)


def usual_attempt_s(ttl_s: float) -> float:
    """Return T: how long a master that is not far away may take for an answer."""
    return min(LONGEST_ATTEMPT_S, ttl_s / 12)
