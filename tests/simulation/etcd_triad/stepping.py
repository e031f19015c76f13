"""Advance a simulated triad step by step, and read its status."""

from contextlib import contextmanager, nullcontext
from unittest.mock import patch

from palserver.triad.election import readiness
from tests.simulation.etcd_triad.etcd_cluster import URLS
from tests.simulation.etcd_triad.history import prepared
from tests.simulation.etcd_triad.profiles import PROFILES

WHOLE = ["master", "standby", "standby"]


def start(server):
    """Start a server whose machine has the member with its number."""
    server.start()
    store = server.node.store
    store.local_member = readiness.LocalEtcdMemberMonitor(
        store.etcd, list(URLS)[server.peers.index(server)]
    )


def status(server):
    return server.inspect(server.node._build_status)


def states(history):
    return [server.inspect(server.node.state) for server in history.nodes if server.node]


def warnings(server):
    return [each["text"] for each in status(server)["warnings"]]


def wait(history, seconds):
    history.world.run_until(history.world.now + seconds)


@contextmanager
def unstarted():
    # The shortcuts would leave out the warnings.
    with (
        patch("tests.simulation.etcd_triad.history.shortcuts", nullcontext),
        prepared(1, PROFILES["one fault"]) as history,
    ):
        yield history


@contextmanager
def serving(ends="permanent", *, primary_is_master=False):
    with unstarted() as history:
        text = history.license(primary_is_master=primary_is_master).replace("permanent", ends)
        for server in history.nodes:
            server.install(text)
            server.skew_s = 0.0
            start(server)
        run_until(history.world, lambda: states(history) == WHOLE)
        yield history


def run_until(world, condition):
    limit = world.now + 20
    while not condition():
        assert world.now < limit
        world.run_until(world.now + 0.005)
