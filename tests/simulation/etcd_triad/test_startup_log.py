"""A normal start logs no warnings, but a problem that outlasts the start does."""

import logging

import pytest

from palserver.triad.monitoring.startup import SETTLE_S, STARTUP_GRACE_S
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.triad_control import (
    HEALTHY_STATES,
    advance,
    get_warnings,
    running_triad,
    server_states,
    start_server,
    unstarted_triad,
)


@pytest.fixture
def log_messages(monkeypatch):
    """The server's log messages by level. The simulation turns the real logger off."""
    messages = {"info": [], "warning": []}
    for level, lines in messages.items():
        monkeypatch.setattr(
            logging.getLogger("palserver"),
            level,
            lambda text, *values, lines=lines: lines.append(text % values),
        )
    return messages


@pytest.fixture
def stopped_triad():
    """A new triad whose servers and etcd members are not running yet."""
    with unstarted_triad() as history:
        for server, member in zip(history.nodes, MEMBERS, strict=True):
            history.etcd.stop(member)
            server.install_license(history.build_license(primary_is_master=False))
            server.skew_s = 0.0
        yield history


@pytest.mark.long(each_python=True)
def test_staggered_startup_logs_no_warnings(stopped_triad, log_messages):
    """The machines start one by one, each server five seconds before its etcd member."""
    for server, member in zip(stopped_triad.nodes, MEMBERS, strict=True):
        start_server(server)
        advance(stopped_triad, 5)
        # The status shows warnings during startup, although the log does not.
        assert get_warnings(stopped_triad.nodes[0])
        stopped_triad.etcd.heal(member)
        advance(stopped_triad, 10)
    advance(stopped_triad, STARTUP_GRACE_S)
    assert sorted(server_states(stopped_triad)) == HEALTHY_STATES
    assert any("have joined" in line for line in log_messages["info"])
    # All simulated servers share one host, which causes an unrelated warning.
    assert [line for line in log_messages["warning"] if "Two servers are on" not in line] == []


def test_server_waiting_for_etcd_warns_once_after_grace_period(stopped_triad, log_messages):
    start_server(stopped_triad.nodes[0])
    advance(stopped_triad, STARTUP_GRACE_S + 5)
    assert sum("Waiting for etcd" in line for line in log_messages["info"]) == 1
    assert sum("TCP ports" in line for line in log_messages["warning"]) == 1


@pytest.mark.long(each_python=True)
def test_etcd_failure_after_startup_is_logged_promptly(log_messages):
    with running_triad() as history:
        advance(history, SETTLE_S + 1)
        history.etcd.stop(MEMBERS[2])
        advance(history, 15)
        assert any("Cannot reach etcd" in line for line in log_messages["warning"])
