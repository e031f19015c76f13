"""Advance a simulated triad step by step, and read its status."""

import asyncio
from contextlib import contextmanager, nullcontext
from unittest.mock import patch

from palserver.model.requests import Checkout, ClientCall
from palserver.triad.election import readiness
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS, URLS
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES

HEALTHY_STATES = ["master", "standby", "standby"]


def start_server(server):
    """Start a server, and let it monitor the etcd member on its own machine."""
    server.start()
    store = server.node.store
    store.local_member = readiness.LocalEtcdMemberMonitor(
        store.etcd, list(URLS)[server.peers.index(server)]
    )


def get_status(server):
    return server.inspect(server.node._build_status)


def get_term(server):
    """Return the term that a server reports to clients."""
    return server.inspect(server.node.common_response_fields)["term"]


def server_states(history):
    return [server.inspect(server.node.state) for server in history.nodes if server.node]


def get_warnings(server):
    return [warning["text"] for warning in get_status(server)["warnings"]]


def advance(history, seconds):
    history.world.advance(seconds)


def execute(server, command, **arguments):
    """Run an admin command, and return its result or raise its error."""
    return run_on_server(server, server.admin.execute(command, arguments))


def run_on_server(server, coroutine):
    tasks = []
    server.loop.run_callback(lambda: tasks.append(asyncio.create_task(coroutine)))
    run_until(server.world, tasks[0].done)
    return tasks[0].result()


def stop(server):
    server.stop()
    run_until(server.world, lambda: server.node is None)


def check_out(master, user="ann"):
    holder = {"user": user, "host": "pc"}
    request = Checkout(id=user, feature=FEATURE, version="1.0", count=1, holder=holder)
    in_use = master.node.seats_in_use(FEATURE)
    master.loop.run_callback(master.node.handle_call, ClientCall(request=request))
    master.world.advance(0.2)
    assert master.node.seats_in_use(FEATURE) == in_use + 1


def write_options(server, text):
    server.state_dir.with_name("acme.opt").write_text(text)


@contextmanager
def unstarted_triad():
    """Yield a simulated triad without faults, whose servers have not been started."""
    # The shortcuts would leave out the warnings.
    with (
        patch("tests.simulation.etcd_triad.history.apply_shortcuts", nullcontext),
        create_history(seed=1, profile=PROFILES["one fault"]) as history,
    ):
        yield history


@contextmanager
def running_triad(expiry_date="permanent", *, primary_is_master=False):
    """Yield a simulated triad whose primary is master and whose other servers are standbys."""
    with unstarted_triad() as history:
        text = history.build_license(primary_is_master=primary_is_master).replace(
            "permanent", expiry_date
        )
        for server in history.nodes:
            server.install_license(text)
            server.skew_s = 0.0
            start_server(server)
        run_until(history.world, lambda: server_states(history) == HEALTHY_STATES)
        yield history


def restore_etcd(history, snapshot):
    """Stop etcd, and restart it from a snapshot half a second later."""
    history.etcd.stop_and_restore(snapshot)
    history.world.after(0.5, lambda: history.etcd.heal(*MEMBERS))


def run_until(world, condition):
    """Advance virtual time until the condition holds, and fail after 20 s."""
    deadline = world.now + 20
    while not condition():
        assert world.now < deadline, "timed out waiting for the condition"
        world.advance(0.005)
