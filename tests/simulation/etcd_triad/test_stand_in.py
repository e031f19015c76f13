"""The contract of etcd, against the stand-in. tests/system/etcd runs it against etcd."""

import pytest

from palserver.triad.etcd.client import EtcdClient
from tests.simulation.etcd_triad.etcd_cluster import URLS, Cluster, VirtualGateway
from tests.simulation.etcd_triad.loop import VirtualLoop
from tests.simulation.fake_triad.world import Clock, World
from tests.support.etcd.contract import *  # noqa: F403


@pytest.fixture
def run():
    """Run a check on the virtual clock."""

    def run_check(check):
        world = World(1)
        loop, etcd = VirtualLoop(world, Clock()), EtcdClient(list(URLS), "/test/", timeout_s=30)
        etcd.gateway = VirtualGateway(Cluster(world), "server", loop)
        task = loop.start(check(etcd))
        world.run_until(60)
        assert task.done()

    return run_check
