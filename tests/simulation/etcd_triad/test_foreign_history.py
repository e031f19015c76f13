"""A server must not back up its usage history under another triad's etcd prefix."""

from datetime import timedelta

import pytest

from palserver.history.usage_counter import local_day
from tests.simulation.engine.clients import START_WALL_S
from tests.simulation.etcd_triad.etcd_state import EMPTY_SNAPSHOT
from tests.simulation.etcd_triad.triad_control import (
    advance,
    get_warnings,
    restore_etcd,
    run_until,
    unstarted_triad,
)
from tests.support.old_names import HISTORY_FILES, store_day

DAY = local_day(START_WALL_S) - timedelta(days=3)


@pytest.fixture
def history():
    """Three stopped servers. The last one has recorded usage as a single server."""
    with unstarted_triad() as history:
        server = history.nodes[2]
        for name in "history.db", "hosts.db":
            store_day(server.state_dir, DAY, "visitor", name=name)
        server.install_license(history.build_license(servers=1).replace("27001", "27003"))
        server.start()
        advance(history, 0.5)
        server.stop()
        run_until(history.world, lambda: server.node is None)
        yield history


def start_servers(history, servers, other_ports=()):
    """Start servers with a license in which unknown servers replace those on ``other_ports``."""
    text = history.build_license(primary_is_master=False)
    for port in other_ports:
        text = text.replace(str(port), str(port + 10))
    for server in servers:
        server.install_license(text)
        server.start()


def list_backed_up_files(history):
    """Return the names of the history files whose `DAY` is in etcd."""
    keys = [key.decode().split("/") for key in history.etcd.state.pairs]
    return {f"{key[3]}.db" for key in keys if str(DAY) in key}


def test_history_is_not_uploaded_to_another_triad_even_while_its_etcd_is_empty(history):
    *owners, visitor = history.nodes
    start_servers(history, owners, other_ports=[27003])
    run_until(history.world, lambda: any(server.may_serve for server in owners))
    start_servers(history, [visitor], other_ports=[27001, 27002])
    advance(history, 2)
    visitor.run_admin_command("history", hosts=True)  # A report uploads the snapshots.
    advance(history, 1)
    assert "Another triad" in " ".join(get_warnings(visitor))
    assert not list_backed_up_files(history)

    for server in owners:
        server.crash()
    restore_etcd(history, EMPTY_SNAPSHOT)
    run_until(history.world, lambda: not visitor.node.store.cluster.is_bootstrapped)
    advance(history, 2)
    assert not list_backed_up_files(history)


def test_history_from_before_triad_is_uploaded_once_second_server_joins(history):
    start_servers(history, history.nodes[2:])
    advance(history, 2)
    start_servers(history, history.nodes[:1])
    advance(history, 3)
    assert list_backed_up_files(history) == set(HISTORY_FILES)
