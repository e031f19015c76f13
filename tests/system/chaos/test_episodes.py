"""Check that a correct client can survive the injected faults."""

import random
from unittest.mock import Mock

import pytest

from palclient.core.lease_timing import attempt_timeout_s, renewal_due_at, valid_until
from tests.system.chaos.episodes import MAX_RESPONSE_BYTES, FaultInjectionContext, drip, slow

RESPONSE_TIME_S = {
    drip: lambda interval_s: interval_s * MAX_RESPONSE_BYTES,
    slow: lambda latency_s, jitter_s: latency_s + jitter_s,
}


@pytest.mark.parametrize("ttl_s", [1.0, 2.0, 10.0])
@pytest.mark.parametrize("fault", RESPONSE_TIME_S)
def test_injected_delay_leaves_time_for_two_renewals(fault, ttl_s, monkeypatch):
    """Run a fault that slows responses against mock nodes, and check the longest delay it picks.

    The delay must time out a first attempt, yet not cost a correct client its lease, which the
    chaos tests would report as a bug.
    """
    monkeypatch.setattr(FaultInjectionContext, "wait_for_election", Mock())
    nodes = [Mock(), Mock(), Mock()]
    triad = Mock(nodes=nodes, primary=nodes[0], ttl_s=ttl_s)
    for seed in range(200):
        fault(FaultInjectionContext(triad, [], random.Random(seed), election_s=ttl_s / 2.5))

    # Only delays limited to clients matter: a master that is slow for its peers is replaced.
    calls = getattr(triad.primary, fault.__name__).call_args_list
    slowest_response_s = max(
        RESPONSE_TIME_S[fault](*call.args) for call in calls if call.kwargs["clients_only"]
    )
    # The time from when a renewal is due until the lease expires.
    renewal_window_s = valid_until(0.0, ttl_s, waited_s=0.0) - renewal_due_at(
        0.0, ttl_s, jitter=1.0
    )
    assert (
        attempt_timeout_s(ttl_s)
        < slowest_response_s
        < renewal_window_s / 2 - attempt_timeout_s(ttl_s)
    )
