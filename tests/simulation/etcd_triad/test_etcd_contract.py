"""Runs the etcd contract tests against the fake. tests/system/etcd runs them against real etcd."""

import pytest

from palserver.triad.etcd.client import EtcdClient
from tests.simulation.engine.world import DiscreteEventSimulator, DriftingClock
from tests.simulation.etcd_triad.etcd_cluster import URLS, FakeEtcdCluster, SimulatedEtcdGateway
from tests.simulation.etcd_triad.loop import SimulatedEventLoop
from tests.support.etcd.contract import *  # noqa: F403


@pytest.fixture
def run():
    """Return a function that runs an async check against the fake etcd, on a virtual clock."""

    def run_check(check):
        world = DiscreteEventSimulator(1)
        loop = SimulatedEventLoop(world, DriftingClock())
        etcd = EtcdClient(list(URLS), "/test/", timeout_s=30)
        etcd.gateway = SimulatedEtcdGateway(FakeEtcdCluster(world), "server", loop)
        task = loop.start(check(etcd))
        world.run_until(60)
        assert task.done()

    return run_check
