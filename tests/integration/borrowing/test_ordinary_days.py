"""Loans of running programs (B7, B8) and idle seats, against palserver."""

import asyncio
import signal
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import patch

import pytest

from palclient import (
    AsyncClient,
    CheckoutDenied,
    Client,
    ConfigError,
    LeaseLost,
    LeaseState,
    Lost,
    NoServerReachable,
    Reacquired,
    Returned,
    SeatsTaken,
)
from palclient.client.sources.borrowed import files as borrowed_files
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until
from tests.support.processes.released_servers import VersionedServer
from tests.support.processes.servers import DAY_S, ServerProcess
from tests.support.releases import home_environment, release_source
from tests.support.systems import needs_posix

pytestmark = [pytest.mark.real, pytest.mark.long]

DEAD = "1@127.0.0.1"
SHORT_TTL = "--ttl=3"


@pytest.fixture(autouse=True)
def _own_state(tmp_path, monkeypatch):
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def server(tmp_path):
    """One seat of F, not started yet."""
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 1 BORROW=720")
        yield server
    assert "Traceback" not in server.log


@pytest.fixture
def events():
    return []


@pytest.fixture
def client(server, events):
    with Client(server.servername, on_event=events.append, timeout=WAIT_TIMEOUT_S) as client:
        yield client


def named(events, *kinds):
    return [event for event in events if isinstance(event, kinds)]


def wait_for(events, kind, times=1):
    wait_until(lambda: len(named(events, kind)) >= times, kind.__name__)
    return named(events, kind)[times - 1]


def stays_valid(lease, seconds):
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        assert lease.valid
        time.sleep(0.001)


# --- in the office --------------------------------------------------------------------------------


@pytest.mark.parametrize("wait", [0, None])
def test_who_has_borrowed_the_last_seat_uses_it(server, client, wait):
    server.start()
    client.borrow("F", for_s=DAY_S)
    with client.checkout("F", wait=wait) as lease:
        assert lease.is_borrowed
        with pytest.raises(SeatsTaken, match="another application is using it"):
            client.checkout("F", wait=0.2)
    with pytest.raises(SeatsTaken):
        client.checkout("F", offline="never")
    assert (server.state_dir / "debug.log").read_text().count(" QUEUED") <= 1


@pytest.mark.parametrize("by_lease", [True, False])
def test_the_held_seat_becomes_the_borrowed_one(server, client, events, by_lease):
    server.start(SHORT_TTL)
    with client.checkout("F", version="0.5") as lease:
        known_as = lease.id
        seat = lease.borrow(for_s=DAY_S) if by_lease else client.borrow("F", for_s=DAY_S)
        assert lease.is_borrowed is True
        assert lease.id == known_as
        assert seat.version == "0.5"
        with Client(server.servername) as other, pytest.raises(ConfigError, match="it is in use"):
            other.return_borrowed("F")
        longer = lease.borrow(for_s=2 * DAY_S) if by_lease else client.borrow("F", for_s=2 * DAY_S)
        assert lease.borrowed_until == longer.until.replace(microsecond=0) > seat.until
        stays_valid(lease, 3.5)
    assert client.borrowed() == (longer,)
    assert server.pool()["in_use"] == 1
    wait_for(events, Reacquired, 2)  # the loan, and its extension
    assert [type(each) for each in named(events, Lost, Reacquired)] == [Reacquired] * 2
    with pytest.raises(LeaseLost):
        lease.borrow(for_s=DAY_S)
    with Client(DEAD) as away, away.checkout("F", version="0.5", timeout=0) as lease:
        assert lease.is_borrowed
    client.return_borrowed("F")
    assert server.pool()["in_use"] == 0
    assert list(borrowed_files.get_directory().iterdir()) == []


def test_the_same_on_asyncio(server):
    async def work():
        async with AsyncClient(server.servername) as client:
            async with client.checkout("F") as lease:
                await lease.borrow(for_s=DAY_S)
                assert lease.is_borrowed is True
                assert lease.valid is True
            async with client.checkout("F", wait=None) as lease:
                assert lease.is_borrowed
            await client.return_borrowed("F")
            async with client.checkout("F") as lease:
                await client.borrow("F", for_s=DAY_S)
                assert lease.is_borrowed

    server.start()
    asyncio.run(work())
    assert server.pool()["in_use"] == 1


def test_a_denied_loan_leaves_the_lease_as_it_is(server, client):
    server.options_file.write_text("BORROW_LOWWATER F 1\n")
    server.start()
    with client.checkout("F") as lease:
        with pytest.raises(CheckoutDenied, match="BORROW_LOWWATER"):
            lease.borrow(for_s=DAY_S)
        assert lease.is_borrowed is False
        assert server.renews(lease.id) is True
        assert client.borrowed() == ()
    assert server.pool()["in_use"] == 0


def test_a_lease_gets_its_seat_back_if_the_answer_to_its_loan_is_missed(server, client, events):
    server.start(SHORT_TTL)
    with client.checkout("F") as lease:
        with (
            patch(
                "palclient.core.seat_files.BorrowedSeatRecord.with_confirmation",
                side_effect=KeyboardInterrupt,
            ),
            pytest.raises(KeyboardInterrupt),
        ):
            lease.borrow(for_s=DAY_S)
        wait_for(events, Reacquired)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert server.renews(lease.id) is True


def test_an_older_master_lends_a_second_seat(tmp_path):
    with (
        VersionedServer(tmp_path / "old", release_source("4e4238f4")) as old,
        Client(old.servername) as client,
    ):
        old.start()
        with client.checkout("F") as lease:
            seat = lease.borrow(for_s=DAY_S)
            assert seat.problem == ""
            assert lease.is_borrowed is False
            assert old.pool()["in_use"] == 2
            assert old.renews(lease.id)
            with client.checkout("F", offline="prefer") as second:
                assert second.is_borrowed
        assert old.pool()["in_use"] == 1


def test_a_seat_that_is_returned_before_it_is_locked_stays_returned(server, client):
    server.start()
    client.borrow("F", for_s=DAY_S)
    take = borrowed_files.BorrowedSeatStore.lock_exclusive

    def take_late(stored):
        with patch.object(borrowed_files.BorrowedSeatStore, "lock_exclusive", take):
            client.return_borrowed("F")
        return take(stored)

    with (
        patch.object(borrowed_files.BorrowedSeatStore, "lock_exclusive", take_late),
        Client(DEAD) as away,
        pytest.raises(NoServerReachable),
    ):
        away.checkout("F", timeout=0)
    assert list(borrowed_files.get_directory().iterdir()) == []


# --- on the road ----------------------------------------------------------------------------------


def test_a_program_that_leaves_the_network_goes_on_with_the_borrowed_seat(server, client, events):
    server.write_license(F="permanent 3 BORROW=720")
    server.start(SHORT_TTL)
    with client.checkout("F") as lease, client.checkout("F", offline="never") as online:
        with Client(server.servername) as command:
            command.borrow("F", for_s=DAY_S)
        server.kill()
        assert not lease.wait_lost(4)
        assert lease.is_borrowed is True
        assert lease.state == LeaseState.HELD
        assert online.valid is False
        assert wait_for(events, Lost).lease_id == online.id
        assert len(named(events, Lost)) == 1
        online.checkin(wait=False)


SLEEPER = """
import sys, palclient
lease = palclient.checkout("F", servers=sys.argv[1])
print(flush=True)
input()
print(lease.valid, lease.is_borrowed, flush=True)
"""


@needs_posix("it stops a process")
def test_a_laptop_that_wakes_elsewhere_sees_no_gap(server, client):
    server.write_license(F="permanent 2 BORROW=720")
    server.start(SHORT_TTL)
    client.borrow("F", for_s=DAY_S)
    with subprocess.Popen(
        [sys.executable, "-c", SLEEPER, server.servername],
        env=clean_environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as program:
        try:
            program.stdout.readline()
            program.send_signal(signal.SIGSTOP)
            wait_until(lambda: server.pool()["in_use"] == 1, "the lease has run out")
            server.kill()
            print(file=program.stdin, flush=True)
            program.send_signal(signal.SIGCONT)
            assert program.stdout.readline() == "True True\n"
        finally:
            program.kill()


def test_a_removed_lease_does_not_take_the_borrowed_seat(server, client, events):
    server.write_license(F="permanent 2 BORROW=720")
    server.start(SHORT_TTL)
    client.borrow("F", for_s=DAY_S)
    with client.checkout("F") as lease:
        user = server.pool()["holders"][0]["holder"]["user"]
        server.run_command("remove", "F", user)
        assert "administrator" in wait_for(events, Lost).reason
        time.sleep(1.5)
        assert not lease.valid


@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_the_servers_are_asked_when_a_loan_ends(server, client, events, reacquire):
    server.start()
    with client.checkout("F", reacquire=reacquire) as lease:
        path = Path(lease.borrow(for_s=2).path)
        assert "borrowed is over" in wait_for(events, Lost).reason
        if reacquire == "never":
            time.sleep(1)
            assert not lease.valid
            return
        assert wait_for(events, Reacquired, 2).lease_id == lease.id
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert "it ended at" in client.borrowed()[0].problem
    assert server.pool()["in_use"] == 0
    assert path.exists() is False


# --- idle seats -----------------------------------------------------------------------------------


def test_an_idle_seat_is_given_back_and_a_touch_claims_it_again(server, client, events):
    server.options_file.write_text("TIMEOUT F 2\n")
    server.start(SHORT_TTL)
    with client.checkout("F") as lease:
        known_as = lease.id
        stays_valid(lease, 2.5)  # never touched, so never idle
        for times in (1, 2):
            lease.touch()
            assert "idle for 2 s" in wait_for(events, Lost, times).reason
            with pytest.raises(LeaseLost) as caught:
                lease.ensure_held()
            assert "not used for a while" in caught.value.user_message
            if times == 2:
                wait_until(lambda: server.pool()["in_use"] == 0, "the seat is free")
                time.sleep(2.5)
                assert server.pool()["in_use"] == 0
            lease.touch()
            wait_for(events, Reacquired, times)
        for _ in range(35):
            lease.touch()
            stays_valid(lease, 0.1)
    assert wait_for(events, Returned).confirmed
    assert server.pool()["in_use"] == 0
    assert {event.lease_id for event in events if hasattr(event, "lease_id")} == {known_as}


def test_a_user_who_comes_back_gets_the_next_free_seat(server, client, events):
    server.options_file.write_text("TIMEOUTALL 1\n")
    server.start(SHORT_TTL)
    lease = client.checkout("F")
    lease.touch()
    with Client(server.servername) as other, other.checkout("F", wait=WAIT_TIMEOUT_S):
        for _ in range(5):
            lease.touch()
            time.sleep(0.1)
        assert not lease.valid
    wait_until(lambda: lease.touch() or lease.valid, "it has the seat again")
    client.close()
    assert server.pool()["in_use"] == 0
    assert wait_for(events, Returned).lease_id == lease.id


def test_a_borrowed_seat_is_never_idle(server, client):
    server.options_file.write_text("TIMEOUTALL 1\n")
    server.start()
    with client.checkout("F") as lease:
        lease.borrow(for_s=DAY_S)
        lease.touch()
        stays_valid(lease, 1.5)


# --- loans that the administrator has removed -----------------------------------------------------


def remove_loan(server, client):
    client.borrow("F", for_s=DAY_S)
    user = server.pool()["lingering"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user, "--force").returncode == 0


@pytest.mark.parametrize("wait", [0, 0.2])
def test_a_removed_loan_is_no_extra_seat_in_the_office(server, client, wait):
    remove_loan(server.start(), client)
    assert server.checkout().status == 201
    with pytest.raises(SeatsTaken):
        client.checkout("F", wait=wait)
    assert "it ended at" in client.borrowed()[0].problem


def test_a_program_does_not_go_on_with_a_removed_loan(server, client, events):
    remove_loan(server.start(SHORT_TTL), client)
    with client.checkout("F") as lease:
        wait_until(lambda: all(seat.problem for seat in client.borrowed()), "the loan has ended")
        server.kill()
        wait_for(events, Lost)
        assert not lease.valid


def test_a_removed_loan_that_is_preferred_ends_with_its_use(server, client):
    remove_loan(server.start(), client)

    def is_served():
        with client.checkout("F", offline="prefer") as lease:
            stays_valid(lease, 0.3)
            return not lease.is_borrowed

    assert not is_served()
    wait_until(is_served, "the server gives the seat")
    assert "it ended at" in client.borrowed()[0].problem


# --- what the user reads --------------------------------------------------------------------------


def explain_loss(lease):
    try:
        lease.ensure_held()
    except LeaseLost as error:
        return error.user_message
    return ""


def test_a_lost_lease_tells_the_user_its_cause(server, client):
    server.options_file.write_text("TIMEOUTALL 1\n")
    server.start(SHORT_TTL)
    with client.checkout("F") as lease:
        lease.touch()
        with client.checkout("F", wait=WAIT_TIMEOUT_S):
            wait_until(lambda: lease.touch() or "are in use" in explain_loss(lease), "a denial")
    with client.checkout("F") as lease:
        server.run_command("remove", "F", server.pool()["holders"][0]["holder"]["user"])
        wait_until(lambda: "administrator has revoked" in explain_loss(lease), "the removal")
    with client.checkout("F", reacquire="never") as lease:
        lease.borrow(for_s=2)
        wait_until(lambda: "borrowed license has expired" in explain_loss(lease), "the end")
