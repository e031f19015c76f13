"""Test ``palclient.seat``, which shares one seat among all callers in a process."""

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

BARRIER_TIMEOUT_S = 20.0


@pytest.fixture
def master(monkeypatch: pytest.MonkeyPatch) -> Iterator[StubMaster]:
    """Run a stub master for ``palclient.seat``. After the test, all seats must get checked in."""
    monkeypatch.setattr(shared_lease, "LINGER_S", 0.05)
    behavior = StubMaster()
    with StubServer(behavior) as server:
        monkeypatch.setenv("PALCLIENT_SERVERNAME", f"{server.port}@127.0.0.1")
        yield behavior
        leases = default_client()._provider.open().leases
        wait_until(lambda: leases.is_empty, "every seat is returned")


def count_checkouts(master: StubMaster) -> int:
    """Return the number of checkout requests that the master received."""
    return sum(method == "PUT" for _, method, _ in master.request_log)


def test_concurrent_seat_calls_share_one_checkout(master: StubMaster) -> None:
    barrier = threading.Barrier(8, timeout=BARRIER_TIMEOUT_S)

    def use_seat(_: int) -> str:
        with palclient.seat("X") as lease:
            barrier.wait()
            assert lease.valid
            return lease.id

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(use_seat, range(8)))) == 1
    assert count_checkouts(master) == 1


def test_double_checkin_does_not_release_seat_shared_with_other_leases(master: StubMaster) -> None:
    first = palclient.seat("X")
    second = palclient.seat("X")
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
    assert count_checkouts(master) == 1


def test_garbage_collected_lease_releases_shared_seat(master: StubMaster) -> None:
    """The ``master`` fixture fails at teardown unless the seat is checked in."""
    lease = palclient.seat("X")
    del lease
    assert count_checkouts(master) == 1


def test_seats_with_different_feature_count_or_version_are_not_shared(master: StubMaster) -> None:
    leases = [
        palclient.seat("X"),
        palclient.seat("Y"),
        palclient.seat("X", count=2),
        palclient.seat("X", version="2"),
    ]
    assert len({lease.id for lease in leases}) == 4
    for lease in leases:
        lease.checkin()
    assert count_checkouts(master) == 4


def test_seat_call_succeeds_after_earlier_denial(master: StubMaster) -> None:
    # Make the master deny the first checkout, by turning a canned error into "seats-taken".
    respond_normally = master.respond
    seats_taken_response = master.id_returned_response.replace(
        b"410 Gone", b"409 Conflict"
    ).replace(b"id-returned", b"seats-taken")
    master.respond = lambda request: seats_taken_response  # noqa: ARG005 - called by name
    with pytest.raises(SeatsTaken):
        palclient.seat("X")

    master.respond = respond_normally
    master.request_log.clear()
    with palclient.seat("X") as lease:
        assert lease.valid


def test_checkin_of_lost_seat_does_not_affect_its_replacement(master: StubMaster) -> None:
    """The ``master`` fixture fails at teardown unless both seats are checked in."""
    lost_lease = palclient.seat("X", reacquire="never")
    lost_lease._session.leases.replace_cluster("another", monotonic())
    new_lease = palclient.seat("X")
    assert new_lease.id != lost_lease.id

    lost_lease.checkin()
    assert new_lease.valid
    new_lease.checkin()
    assert count_checkouts(master) >= 2


@pytest.mark.parametrize(
    "has_borrowed_seat,offline,waits", [(True, "auto", 2), (True, "never", 1), (False, "auto", 1)]
)
@pytest.mark.usefixtures("master")
def test_thread_waits_beyond_timeout_only_for_borrowed_seat(
    monkeypatch, has_borrowed_seat, offline, waits
):
    deadlines = []
    monkeypatch.setattr(shared_lease, "has_borrowed_files", lambda: has_borrowed_seat)
    monkeypatch.setattr(shared_lease, "_acquire_before", lambda _, at: deadlines.append(at))
    palclient.seat("X", offline=offline).checkin()
    assert len(deadlines) == waits
    assert deadlines[-1] - deadlines[0] < 1


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("wait", [0, None])
def test_concurrent_seat_calls_time_out_in_parallel(wait):
    """If the threads took turns, the last one would fail only after eight timeouts."""
    timeout_s = 2.0

    def time_failing_call(_):
        started_at = monotonic()
        with pytest.raises(palclient.NoServerReachable):
            palclient.seat("X", servers="1@127.0.0.1", timeout=timeout_s, wait=wait)
        return monotonic() - started_at

    with ThreadPoolExecutor(8) as pool:
        assert max(pool.map(time_failing_call, range(8))) < 4 * timeout_s
