"""Everybody gets a turn at a full pool, through sleeps, outages, restarts and failovers."""

import pytest

from tests.simulation.etcd_triad.full_pool import run_full_pool

# The seed, the servers' fault and their number. A triad costs several times as much to simulate.
SHORT_HISTORIES = [(seed, "restart", 1) for seed in range(3)]
LONG_HISTORIES = [
    *((seed, "outage", 1) for seed in range(3, 7)),
    *((seed, "failover", 3) for seed in range(7, 10)),
    (10, "restart", 3),
]


@pytest.mark.parametrize(
    "seed, server_fault, server_count",
    [*SHORT_HISTORIES, *(pytest.param(*case, marks=pytest.mark.long) for case in LONG_HISTORIES)],
)
def test_full_pool_serves_everybody_in_turn(seed, server_fault, server_count):
    site = run_full_pool(seed, server_fault, server_count)

    assert site.violations == set()
    assert site.reacquisitions > 0
