"""No episode asks more of a client than its ttl allows."""

import random
from unittest.mock import Mock

import pytest

from palclient.core.lease_timing import attempt_timeout_s, renewal_due_at, valid_until
from tests.system.chaos.episodes import MAX_RESPONSE_BYTES, EpisodeContext, drip, slow

ANSWER_S = {
    drip: lambda interval_s: interval_s * MAX_RESPONSE_BYTES,
    slow: lambda latency_s, jitter_s: latency_s + jitter_s,
}


@pytest.mark.parametrize("ttl_s", [1.0, 2.0, 10.0])
@pytest.mark.parametrize("episode", ANSWER_S)
def test_a_slow_master_leaves_time_for_two_renewals(episode, ttl_s, monkeypatch):
    monkeypatch.setattr(EpisodeContext, "wait_for_election", Mock())
    nodes = [Mock(), Mock(), Mock()]
    triad = Mock(nodes=nodes, primary=nodes[0], ttl_s=ttl_s)
    for seed in range(200):
        episode(EpisodeContext(triad, [], random.Random(seed), ttl_s / 2.5))
    faults = getattr(triad.primary, episode.__name__).call_args_list
    answer_s = max(ANSWER_S[episode](*each.args) for each in faults if each.kwargs["clients_only"])
    left_s = valid_until(0.0, ttl_s, 0.0) - renewal_due_at(0.0, ttl_s, 1.0)
    assert attempt_timeout_s(ttl_s) < answer_s < left_s / 2 - attempt_timeout_s(ttl_s)
