"""Check that the lease TTL is long enough to survive a failover.

A renewal is sent after at most a third of the TTL. If the master has just failed, the rest of the
TTL must cover the failover, one timed-out attempt at the old master, two probes of the other nodes,
and the time the new master needs to process all clients' renewals.

For example, with a TTL of 60 s the renewal is sent after 20 s. The client trusts only 98 % of the
TTL, which leaves 38.8 s. The timed-out attempt takes 5 s, the probes 1 s and the renewals 1 s, so
the failover may take up to 31.8 s.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from palclient.core.checkout import sleep
from palclient.core.failover.dispatch import send_to_master
from palclient.core.failover.routing import MasterResponse, RequestRoutingContext
from palclient.core.flow import Flow, FlowStep
from palclient.core.lease_timing import MAX_ATTEMPT_TIMEOUT_S, base_attempt_timeout_s
from palclient.core.leases.lease_table import LeaseTable
from palclient.core.wire.status_request import StatusReply, StatusRequest

# 98 % of the TTL, minus the third that may pass before a renewal is sent.
USABLE_TTL_FRACTION = 0.646
# The time to probe the other two nodes, and the time until all clients have renewed. Each is a
# twelfth of the TTL, capped at these values.
MAX_PROBE_TIME_S = 1.0
MAX_BACKLOG_TIME_S = 1.0
STATUS_TIMEOUT_S = 2.0
ROUNDING_TOLERANCE_S = 1e-9


def estimate_renewal_s(ttl_s: float, failover_s: float) -> float:
    """Return how long a renewal may take if it is sent just as the master fails."""
    probe_s = min(MAX_PROBE_TIME_S, ttl_s / 12)
    backlog_s = min(MAX_BACKLOG_TIME_S, ttl_s / 12)
    return failover_s + base_attempt_timeout_s(ttl_s) + probe_s + backlog_s


def survives_failover(ttl_s: float, failover_s: float) -> bool:
    """Return whether a lease with this TTL stays valid through a failover of ``failover_s``."""
    required_s = estimate_renewal_s(ttl_s, failover_s)
    return USABLE_TTL_FRACTION * ttl_s >= required_s - ROUNDING_TOLERANCE_S


def min_safe_ttl_s(failover_s: float) -> float:
    """Return the shortest TTL that keeps a lease valid through a failover of ``failover_s``."""
    max_renewal_s = failover_s + MAX_ATTEMPT_TIMEOUT_S + MAX_PROBE_TIME_S + MAX_BACKLOG_TIME_S
    low = 0.0
    high = max_renewal_s / USABLE_TTL_FRACTION
    # Binary search; 60 iterations exhaust the precision of a float.
    for _ in range(60):
        middle = (low + high) / 2
        if survives_failover(middle, failover_s):
            high = middle
        else:
            low = middle
    return high


def check_ttl_flow(
    leases: LeaseTable,
    context: RequestRoutingContext,
    on_too_short: Callable[[float, float], None],
    *,
    now: float,
) -> Flow[None]:
    """Query the cluster's failover time once, and check that the lease TTL can survive it.

    If it cannot, ``on_too_short`` is called with the TTL and the failover time, in seconds.
    """
    while not leases.has_server_leases or leases.ttl_s is None:
        event = yield FlowStep()  # Sleep until woken by a change to the leases.
        now = event.now
    # Wait until the same master has served for a third of the TTL, so that short-lived processes
    # never send the request and a newly elected master gets no extra load.
    is_master_stable = False
    while not is_master_stable:
        term = context.with_current_route().tracker.topology.term
        now = yield from sleep(now, now + leases.ttl_s / 3)
        topology = context.with_current_route().tracker.topology
        is_master_stable = topology.presumed_master is not None and topology.term == term
    deadline = now + STATUS_TIMEOUT_S
    result = yield from send_to_master(StatusRequest(), context, now=now, deadline=deadline)
    if isinstance(result, MasterResponse) and isinstance(result.reply, StatusReply):
        ttl_s = leases.ttl_s
        failover_s = result.reply.failover_s
        if 0 < failover_s < inf and not survives_failover(ttl_s, failover_s):
            on_too_short(ttl_s, failover_s)
