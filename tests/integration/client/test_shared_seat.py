"""Test ``palclient.seat``: one seat for a process, whoever asks for it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import palclient
from palclient import LeaseLost, LeaseState, SeatsTaken
from palclient.client import shared_lease
from palclient.client.client import default_client
from palclient.platforms.clock import monotonic
from tests.support.processes.children import wait_until
from tests.support.stubs.faulty_servers import StubServer
from tests.support.stubs.scripted_nodes import StubMaster

LIMIT_S = 20.0


@pytest.fixture
def master(monkeypatch: pytest.MonkeyPatch) -> Iterator[StubMaster]:
    """Serve the default client of ``seat``; the linger is short."""
    monkeypatch.setattr(shared_lease, "LINGER_S", 0.05)
    behavior = StubMaster()
    with StubServer(behavior) as server:
        monkeypatch.setenv("PALCLIENT_SERVERNAME", f"{server.port}@127.0.0.1")
        yield behavior
        leases = default_client()._provider.open().leases
        wait_until(lambda: leases.is_empty, "every seat is returned")


def checkouts(master: StubMaster) -> int:
    """Count the checkouts."""
    return sum(method == "PUT" for _, method, _ in master.request_log)


def test_all_uses_share_one_seat_which_the_last_one_returns(master: StubMaster) -> None:
    """Counted users, returned with the last one after a short linger."""
    gate = threading.Barrier(8, timeout=LIMIT_S)

    def work(_: int) -> str:
        with palclient.seat("X") as lease:
            gate.wait()
            assert lease.valid
            return lease.id

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(work, range(8)))) == 1
    assert checkouts(master) == 1


def test_an_ended_use_is_over_and_the_others_go_on(master: StubMaster) -> None:
    """``checkin`` twice counts once."""
    first, second = palclient.seat("X"), palclient.seat("X")
    first.checkin()
    first.checkin()
    assert first.state == LeaseState.RETURNED
    assert first.valid is False
    with pytest.raises(LeaseLost, match="returned"):
        first.ensure_held()
    assert second.valid
    third = palclient.seat("X")
    assert third.id == second.id
    second.checkin()
    third.checkin()
    assert checkouts(master) == 1


def test_a_dropped_use_ends_too(master: StubMaster) -> None:
    """A task of a pool may forget to end its use; the fixture sees the seat returned."""
    lease = palclient.seat("X")
    del lease
    assert checkouts(master) == 1


def test_other_seats_are_separate(master: StubMaster) -> None:
    """The feature, the version and the count tell them apart."""
    leases = [
        palclient.seat("X"),
        palclient.seat("Y"),
        palclient.seat("X", count=2),
        palclient.seat("X", version="2"),
    ]
    assert len({lease.id for lease in leases}) == 4
    for lease in leases:
        lease.checkin()
    assert checkouts(master) == 4


def test_a_failed_use_leaves_nothing_behind(master: StubMaster) -> None:
    """The next use tries again."""
    granted = master.respond
    refusal = master.id_returned_response.replace(b"410 Gone", b"409 Conflict").replace(
        b"id-returned", b"seats-taken"
    )
    master.respond = lambda request: refusal  # noqa: ARG005 - called by name
    with pytest.raises(SeatsTaken):
        palclient.seat("X")
    master.respond = granted
    master.request_log.clear()
    with palclient.seat("X") as lease:
        assert lease.valid


def test_a_lost_seat_that_was_replaced_is_returned_by_its_own_users(master: StubMaster) -> None:
    """A lost lease may be reacquired; the fixture sees both seats returned."""
    first = palclient.seat("X")
    with first._session.leases.lock:  # else the first could be reacquired, and then be shared
        first._session.leases.replace_cluster("another", monotonic())
        second = palclient.seat("X")
    assert second.id != first.id
    first.checkin()
    assert second.valid
    second.checkin()
    assert checkouts(master) >= 2


@pytest.mark.parametrize("wait", [0, None])
def test_threads_share_their_timeouts_rather_than_add_them(wait):
    """The last of eight would fail after eight timeouts."""
    timeout_s = 2.0

    def fail(_):
        began = monotonic()
        with pytest.raises(palclient.NoServerReachable):
            palclient.seat("X", servers="1@127.0.0.1", timeout=timeout_s, wait=wait)
        return monotonic() - began

    with ThreadPoolExecutor(8) as pool:
        assert max(pool.map(fail, range(8))) < 4 * timeout_s
