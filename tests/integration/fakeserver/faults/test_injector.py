"""Several faults: when they start, how long they last, and what a reset removes."""

from __future__ import annotations

import socket
import time
import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, answers, connected, in_use, take
from tests.support.probing import WAIT_TIMEOUT_S, request_node

pytestmark = pytest.mark.real


@pytest.mark.parametrize("name", ["garbage", "cut", "drip"])
def test_a_fault_for_clients_only_spares_open_connections_of_peers(
    triad: FakeTriad, name: str
) -> None:
    """``clients_only`` affects open connections of clients, and not those of peers."""
    asked = b"POST /v1/peer/heartbeat HTTP/1.1\r\nhost: [::1]\r\ncontent-length: 2\r\n\r\n{}"
    with connected(triad.tertiary) as peer, connected(triad.tertiary) as client:

        def exchange(connection: socket.socket, data: bytes) -> bytes:
            connection.sendall(data)
            return connection.recv(1) + connection.recv(65536)

        before = exchange(peer, asked), exchange(client, STATUS)
        triad.tertiary.play(name, clients_only=True)
        assert exchange(peer, asked)[:12] == before[0][:12] == b"HTTP/1.1 403"
        assert len(exchange(client, STATUS)) < len(before[1])


def test_a_fault_waits_for_a_node_that_is_down_or_frozen(triad: FakeTriad) -> None:
    """The fault starts when the node runs again. ``heal`` resumes a frozen node only."""
    triad.secondary.pause()
    triad.secondary.wrong_version(clients_only=True)
    triad.tertiary.kill()
    triad.tertiary.overloaded()
    triad.tertiary.lose_reply()
    triad.secondary.resume()
    assert request_node(triad.secondary, "GET", "/v1/status")[0] == 400
    triad.tertiary.restart()
    assert [fault.name for fault in triad.tertiary.faults] == ["overloaded"]
    assert request_node(triad.tertiary, "GET", "/v1/usage")[1]["code"] == -106
    triad.tertiary.kill()
    triad.secondary.pause()
    triad.heal()
    assert answers(triad.secondary)
    assert triad.tertiary.state == "down"
    assert triad.tertiary.faults == ()


def test_faults_are_combined_and_healed_one_by_one(triad: FakeTriad) -> None:
    """A fault replaces an earlier one of the same kind."""
    triad.primary.overloaded(1.0, clients_only=True)
    triad.primary.slow(1000, clients_only=True)
    triad.primary.slow(0.05, clients_only=True)
    began = time.monotonic()
    assert take(triad.primary)[1]["code"] == -106
    assert time.monotonic() - began >= 0.05
    triad.primary.heal("overloaded")
    assert take(triad.primary)[0] == 201
    assert [fault.name for fault in triad.primary.faults] == ["slow"]


def test_a_reset_keeps_only_the_cluster_and_the_processes(triad: FakeTriad) -> None:
    """F, reset; protocol: same cluster, higher term; no seats, dead ids, faults or journal."""
    name = str(uuid.uuid4())
    first = take(triad.primary, name)[1]
    pids = [node.pid for node in triad.nodes]
    assert request_node(triad.primary, "DELETE", f"/v1/checkouts/{name}")[0] == 200
    assert take(triad.primary)[0] == 201
    triad.isolate("primary")
    triad.primary.slow(0.05)
    triad.secondary.pause()
    triad.reset()
    assert [node.pid for node in triad.nodes] == pids
    assert [node.faults for node in triad.nodes] == [()] * 3
    assert {entry.name for entry in triad.journal} <= {"stood", "voted", "elected", "serving"}
    status, grant = take(triad.wait_for_master(0), name)
    assert status == 201
    assert grant["cluster"] == first["cluster"]
    assert grant["term"] > first["term"]
    assert in_use(triad) == 1


def test_a_node_that_was_down_during_a_reset_restores_nothing() -> None:
    """Its stored state is replaced, too. Otherwise it would win the next election."""
    with FakeTriad(features={"X": 1}, start=("primary",), ttl_s=30.0) as triad:
        triad.secondary.restart()
        term = take(triad.wait_until_serving(WAIT_TIMEOUT_S))[1]["term"]
        triad.secondary.kill()
        triad.reset()
        triad.secondary.restart()
        status, grant = take(triad.wait_until_serving(WAIT_TIMEOUT_S))
        assert status == 201
        assert in_use(triad) == 1
        assert grant["term"] > term


@pytest.mark.slow
def test_a_reset_starts_what_was_killed(triad: FakeTriad) -> None:
    """The next test gets three running nodes without old state."""
    name = str(uuid.uuid4())
    term = take(triad.primary, name)[1]["term"]
    triad.primary.kill()
    triad.tertiary.kill()
    triad.reset()
    assert all(node.is_running for node in triad.nodes)
    assert take(triad.wait_for_master(0), name)[0] == 201
    assert (triad.wait_for_master(0).term or 0) > term
