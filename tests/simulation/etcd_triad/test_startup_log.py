"""A normal start logs no warnings, but a problem that outlasts the start does."""

import logging

import pytest

from palserver.triad.monitoring.startup import SETTLE_S, STARTUP_GRACE_S
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.stepping import (
    WHOLE,
    serving,
    start,
    states,
    unstarted,
    wait,
    warnings,
)


@pytest.fixture
def logged(monkeypatch):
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
def stopped():
    """A new triad whose servers and etcd members are not running yet."""
    with unstarted() as history:
        for server, member in zip(history.nodes, MEMBERS, strict=True):
            history.etcd.stop(member)
            server.install(history.license(primary_is_master=False))
            server.skew_s = 0.0
        yield history


def test_machines_that_start_one_by_one_log_no_warnings(stopped, logged):
    for server, member in zip(stopped.nodes, MEMBERS, strict=True):
        start(server)
        wait(stopped, 5)
        assert warnings(stopped.nodes[0])
        stopped.etcd.heal(member)
        wait(stopped, 10)
    wait(stopped, STARTUP_GRACE_S)
    assert sorted(states(stopped)) == WHOLE
    assert any("have joined" in line for line in logged["info"])
    assert [line for line in logged["warning"] if "Two servers are on" not in line] == []


def test_a_server_that_keeps_waiting_logs_the_cause(stopped, logged):
    start(stopped.nodes[0])
    wait(stopped, STARTUP_GRACE_S + 5)
    assert sum("Waiting for etcd" in line for line in logged["info"]) == 1
    assert sum("TCP ports" in line for line in logged["warning"]) == 1


def test_a_failure_after_the_triad_has_formed_is_logged_promptly(logged):
    with serving() as history:
        wait(history, SETTLE_S + 1)
        history.etcd.stop(MEMBERS[2])
        wait(history, 15)
        assert any("Cannot reach etcd" in line for line in logged["warning"])
