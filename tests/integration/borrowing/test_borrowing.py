"""Borrow seats, use them without a server, and return them (B1 to B5)."""

from __future__ import annotations

import asyncio
import errno
import gc
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import httpx
import pytest

import fakeserver
import palclient
from fakeserver import FakeTriad
from palclient import (
    AsyncClient,
    CheckoutDenied,
    Client,
    ClientClosed,
    ConfigError,
    Event,
    LeaseLost,
    Lost,
    NoServerReachable,
    SeatsTaken,
    cli,
)
from palclient.client import shared_lease
from palclient.client.sources.borrowed import files as borrowed_files
from palclient.client.sources.borrowed.offline_use import checkout_borrowed_seat
from palclient.core.leases.lease_table import LeaseRecord
from palclient.core.wire.protocol import CheckoutRequest
from palclient.diagnosis import collector
from palclient.diagnosis.data import DiagnosticData
from palclient.models import Holder
from palclient.platforms import atomic_write
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    wait_until,
)

UNREACHABLE_SERVER = "1@127.0.0.1"
DAY_S = 86400.0


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A shared fake triad that signs its responses. Each test must return its seats."""
    with FakeTriad(
        features={"X": 3}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as fake_triad:
        fake_triad.wait_for_master(WAIT_TIMEOUT_S)
        yield fake_triad


@pytest.fixture(autouse=True)
def state_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Store each test's borrowed seats in its own temporary directory."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path


def seats_in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use of the triad's only feature."""
    triad.wait_for_master(WAIT_TIMEOUT_S)  # a busy machine may have caused an election
    return int(triad.usage()["features"][0]["in_use"])


def test_borrowed_seat_serves_one_offline_lease_at_a_time_until_returned(triad: FakeTriad) -> None:
    with Client(triad.servername) as online_client:
        seat = online_client.borrow("X", for_s=DAY_S)
        # An empty problem means that the seat is usable.
        assert seat.problem == ""
        assert seats_in_use(triad) == 1

        with (
            Client(UNREACHABLE_SERVER) as offline_client,
            offline_client.checkout("X", timeout=0) as lease,
        ):
            assert lease.is_borrowed
            assert lease.valid
            assert lease.borrowed_until == seat.until.replace(microsecond=0)
            with pytest.raises(NoServerReachable, match="another application is using it"):
                offline_client.checkout("X", timeout=0)
            with pytest.raises(ConfigError, match="it is in use"):
                online_client.return_borrowed("X")
        assert lease.expires_in() == 0
        assert [returned.path for returned in online_client.return_borrowed("X")] == [seat.path]
        assert online_client.borrowed() == ()
        assert seats_in_use(triad) == 0

        with pytest.raises(ConfigError, match="no borrowed X seat"):
            online_client.return_borrowed("X")


@pytest.mark.long(each_python=True)
def test_lease_emits_lost_event_when_borrowed_seat_expires() -> None:
    """An offline lease has no renewals that would reveal the expiry."""
    events = list[Event]()
    with (
        FakeTriad(
            features={"X": 3}, in_process=True, signed=True, heartbeat_s=FAST_HEARTBEAT_S
        ) as triad,
        Client(triad.servername, on_event=events.append) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        client.borrow("X", for_s=4.0)
        # With reacquire="auto", the lease would immediately get a seat from the servers.
        lease = client.checkout("X", offline="prefer", reacquire="never")
        wait_until(lambda: any(isinstance(event, Lost) for event in events), "a Lost event")
        assert not lease.valid

        with pytest.raises(LeaseLost, match="the time for which it was borrowed is over"):
            lease.ensure_held()
        lease.checkin()
        wait_until(lambda: seats_in_use(triad) == 0, "the seat is free")


@pytest.mark.filterwarnings("ignore:.*without checkin:ResourceWarning")
def test_interrupted_checkout_unlocks_borrowed_seat(triad: FakeTriad) -> None:
    """Otherwise no application could use the seat until this process exits."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        # Imitate Ctrl-C after the checkout has locked the seat, but before it returns the lease.
        with (
            patch.object(client._provider.open().leases, "wake", side_effect=KeyboardInterrupt),
            pytest.raises(KeyboardInterrupt),
        ):
            client.checkout("X", offline="prefer")
        gc.collect()
        with client.checkout("X", offline="prefer") as lease:
            assert lease.is_borrowed
        client.return_borrowed("X")


def test_offline_option_selects_between_server_and_borrowed_seat(
    triad: FakeTriad,
) -> None:
    """By default a checkout uses a reachable server; ``offline="prefer"`` uses a borrowed seat.

    With "never", the borrowed seat is neither used nor mentioned, even if the server is down.
    """
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        with client.checkout("X") as online, client.checkout("X", offline="prefer") as borrowed:
            assert online.is_borrowed is False
            assert borrowed.is_borrowed is True
            assert online.borrowed_until is None

        with (
            Client(UNREACHABLE_SERVER) as offline_client,
            pytest.raises(NoServerReachable) as exc_info,
        ):
            offline_client.checkout("X", timeout=0, offline="never")
        assert "borrowed" not in str(exc_info.value)

        client.return_borrowed("X")
        with pytest.raises(ConfigError, match="offline must be"):
            client.checkout("X", offline="yes")


@pytest.mark.long(each_python=True)
def test_fallback_to_borrowed_seat_returns_grant_whose_response_was_lost() -> None:
    """The server grants a checkout, but the response is lost, so the client uses its borrowed seat.

    The client must check in the unseen grant, or it would occupy two seats until the TTL expires.
    """

    def count_grants():
        # Count log entries, because the extra seat may already have been returned.
        return sum(line["event"] == "OUT" for line in triad.report())

    with (
        FakeTriad(
            features={"X": 3},
            in_process=True,
            signed=True,
            ttl_s=600.0,
            heartbeat_s=SLOW_HEARTBEAT_S,
        ) as triad,
        Client(triad.wait_until_serving(WAIT_TIMEOUT_S).endpoint) as client,
    ):
        master = triad.primary
        client.borrow("X", for_s=DAY_S)

        # Drop all responses, and check out until the server has made a grant besides the borrow.
        master.lose_reply(1000, clients_only=True)
        for timeout in (0.3, 3.0, 20.0):  # on a busy machine the request may not leave in time
            lease = client.checkout("X", timeout=timeout)
            if count_grants() > 1:
                break
            lease.checkin()

        with lease:
            assert lease.is_borrowed
            assert count_grants() > 1
            master.heal()
            wait_until(lambda: seats_in_use(triad) == 1, "the other seat is back")
            assert lease.valid
        client.return_borrowed("X")


def test_garbage_collected_lease_leaves_seat_borrowed_and_usable(triad: FakeTriad) -> None:
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        lease = client.checkout("X", offline="prefer")
        with pytest.warns(ResourceWarning):  # noqa: PT031 - some interpreters need gc.collect()
            del lease
            gc.collect()
        client.checkout("X", offline="prefer").checkin()
        assert seats_in_use(triad) == 1
        client.return_borrowed("X")


@pytest.mark.parametrize("when", ["before", "after"])
def test_closing_client_during_checkout_unlocks_borrowed_seat(triad: FakeTriad, when: str) -> None:
    """The client closes just before or just after a checkout locks the borrowed seat's file.

    The checkout must fail and release the lock, or no other client could use the seat.
    """
    with Client(triad.servername) as client:
        client.borrow("X", for_s=3600)
        session = client._provider.open()
        holder = Holder(user="ann", host="pc7")
        request = CheckoutRequest(
            id="1", feature="X", version="0", count=1, holder=holder, nonce="1"
        )

        def close_client_on_new_lease(record: LeaseRecord) -> LeaseRecord:
            client.close()
            return record

        if when == "before":
            client.close()
        # Run the checkout's two internal steps by hand. The first locks the seat and calls back.
        lease = checkout_borrowed_seat(session, request, close_client_on_new_lease, [], LeaseRecord)
        with pytest.raises(ClientClosed):
            session.start_offline_lease(request.id, lease)
    assert session.leases._offline_leases == {}

    # A new client can use and return the seat, so it is no longer locked.
    with Client(triad.servername) as client:
        client.checkout("X", offline="prefer").checkin()
        client.return_borrowed("X")


def test_borrowed_seat_is_verified_against_publisher_keys_on_use(triad: FakeTriad) -> None:
    """The seat is borrowed without keys, as ``palclient borrow`` does."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        keys = triad.publisher_keys
        with Client(UNREACHABLE_SERVER, publisher_keys=keys) as offline_client:
            offline_client.checkout("X", timeout=0).checkin()
        with (
            Client(UNREACHABLE_SERVER, publisher_keys=["ab" * 32]) as wrong_key_client,
            pytest.raises(NoServerReachable, match="not signed by the publisher"),
        ):
            wrong_key_client.checkout("X", timeout=0)
        client.return_borrowed("X")


def test_signed_response_to_tampered_request_is_rejected(triad: FakeTriad) -> None:
    """A proxy changes the feature or checkout ID, and the real server signs its response."""

    def tampering_proxy(request: httpx.Request) -> httpx.Response:
        """Change feature X to Z. In a return, zero the last 12 digits of the checkout ID."""
        url = str(request.url)
        content = request.content.replace(b'"X"', b'"Z"')
        if request.method == "DELETE":
            url = url[:-12] + "0" * 12
        return upstream.request(request.method, url, content=content, headers=request.headers)

    master = triad.wait_for_master(WAIT_TIMEOUT_S).endpoint
    keys = triad.publisher_keys
    with (
        httpx.Client(trust_env=False) as upstream,
        Client(triad.servername) as direct_client,
        Client(
            master, publisher_keys=keys, transport=httpx.MockTransport(tampering_proxy)
        ) as client,
    ):
        calls: list[Callable[[], object]] = [
            lambda: client.checkout("X", timeout=0),
            lambda: client.borrow("X", for_s=DAY_S, timeout=0),
            lambda: client.return_borrowed("X", timeout=0),
        ]
        for call in calls:
            with pytest.raises(NoServerReachable, match="does not match this answer and request"):
                call()
        # Clean up the unconfirmed borrow without the proxy.
        direct_client.return_borrowed("X")


def test_lease_borrows_extends_and_returns_with_signature_verification(triad: FakeTriad) -> None:
    """An extension has a new checkout ID, so its signed response must replace the stored one."""
    keys = triad.publisher_keys
    with Client(triad.servername, publisher_keys=keys) as client, client.checkout("X") as lease:
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
        extended_seat = lease.borrow(for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S)
        assert extended_seat.problem == ""
        assert client.borrowed() == (extended_seat,)

        lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert seats_in_use(triad) == 1
    assert seats_in_use(triad) == 0


def test_async_client_borrows_uses_and_returns_seat(triad: FakeTriad) -> None:

    async def borrow() -> None:
        async with AsyncClient(triad.servername) as client:
            await client.borrow("X", for_s=DAY_S)
            async with client.checkout("X", offline="prefer") as lease:
                assert lease.is_borrowed
            assert len(await client.borrowed()) == 1
            await client.return_borrowed("X")

    asyncio.run(borrow())
    assert seats_in_use(triad) == 0


@pytest.mark.long(each_python=True)
def test_borrowed_seat_survives_disk_loss_of_each_node_in_turn() -> None:
    with (
        FakeTriad(features={"X": 1}, in_process=True, signed=True) as triad,
        Client(triad.servername, publisher_keys=triad.publisher_keys) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        client.borrow("X", for_s=DAY_S)
        for node in triad.nodes:
            # The remaining nodes still count the only seat as borrowed.
            node.kill()
            with pytest.raises(SeatsTaken):
                client.checkout("X", timeout=WAIT_TIMEOUT_S, offline="never")

            # Restart the node with its state erased, so that it must recover it from its peers.
            for name in ("ballot.json", "table.log"):
                (node.folder / name).unlink()
            node.restart()
            triad.wait_until_serving(WAIT_TIMEOUT_S)

        # An empty problem means that the seat is usable.
        assert [seat.problem for seat in client.borrowed()] == [""]

        client.return_borrowed("X")
        client.checkout("X").checkin()


def test_seat_stays_borrowed_if_return_reaches_no_server(triad: FakeTriad) -> None:
    with Client(triad.servername) as client, Client(UNREACHABLE_SERVER) as offline_client:
        client.borrow("X", for_s=DAY_S)
        with pytest.raises(NoServerReachable, match="The seat stays borrowed"):
            offline_client.return_borrowed("X", timeout=0)
        assert len(offline_client.borrowed()) == 1
        client.return_borrowed("X")


def test_borrow_list_works_with_missing_or_invalid_servername(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Listing borrowed seats reads only local files, so it needs no server configuration."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        for value in ("", "27000@a;27000@b"):
            monkeypatch.setenv("PALCLIENT_SERVERNAME", value)
            assert cli.main(["borrow", "--list"]) == 0
            assert capsys.readouterr().out.startswith("X: 1 until ")
        client.return_borrowed("X")

    # It does need an open client.
    with pytest.raises(ClientClosed):
        client.borrowed()


@pytest.fixture
def _mock_master_clock_in_past(monkeypatch):
    """Set the mock master's clock back a day, so that briefly borrowed seats are expired."""
    monkeypatch.setattr("fakeserver.mock_master.time", lambda: time.time() - DAY_S)


@pytest.mark.usefixtures("_mock_master_clock_in_past")
def test_expired_borrowed_seat_is_listed_once_then_deleted(state_dir: Path) -> None:
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with Client("1@lic1", transport=transport) as client:
        client.borrow("X", for_s=0.001)
        (expired_seat,) = client.borrowed()
        assert expired_seat.problem.startswith("it ended at ")
        assert client.borrowed() == ()
    assert not [path for path in state_dir.rglob("*") if path.is_file()]


@pytest.mark.usefixtures("_mock_master_clock_in_past")
def test_borrow_and_return_commands_report_and_delete_expired_seat(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    with Client("1@lic1", transport=httpx.MockTransport(fakeserver.answer({"Y": 2}))) as client:
        for command in ("--for=1h", "--return"):
            expired_seat = client.borrow("Y", for_s=0.001)
            assert cli.main(["borrow", "X", command, "--servers", triad.servername]) == 0
            assert "seat of Y cannot be used: it ended at" in capsys.readouterr().err
            assert not Path(expired_seat.path).exists()


def test_seat_cannot_be_returned_to_different_triad(triad: FakeTriad) -> None:
    """Otherwise its file would be deleted, while the original triad keeps it borrowed for days."""
    # fakeserver.answer() creates a request handler that acts as the master of a new triad.
    other_triad = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with (
        Client(triad.servername) as original_client,
        Client("1@lic1", transport=other_triad) as redirected_client,
    ):
        seat = original_client.borrow("X", for_s=DAY_S)
        with pytest.raises(ConfigError, match="borrowed from another triad"):
            redirected_client.return_borrowed("X")
        assert original_client.return_borrowed("X") == (seat,)


def test_denied_borrow_leaves_no_file(state_dir: Path, triad: FakeTriad) -> None:
    with Client(triad.servername) as client, pytest.raises(CheckoutDenied):
        client.borrow("NONE", for_s=DAY_S)
    assert not [path for path in state_dir.rglob("*") if path.is_file()]


def test_borrow_takes_no_seat_if_state_directory_is_unusable(
    state_dir: Path, triad: FakeTriad
) -> None:
    # A file is in the way of the directory.
    (state_dir / "palclient").write_text("")
    with Client(triad.servername) as client, pytest.raises(ConfigError, match="could not save"):
        client.borrow("X", for_s=DAY_S)
    assert seats_in_use(triad) == 0


def test_borrow_returns_seat_if_saving_grant_fails(state_dir: Path) -> None:
    """A granted borrow (PUT) that cannot be saved is unusable, so it must be returned (DELETE)."""
    # A request handler that acts as a master with one seat.
    mock_master = fakeserver.answer({"X": 1})
    request_methods = []

    def break_directory_and_respond(request: httpx.Request) -> httpx.Response:
        request_methods.append(request.method)
        if request.method == "PUT":
            # Replace the client's state directory with a file, so that saving fails.
            (state_dir / "palclient").rename(state_dir / "moved")
            (state_dir / "palclient").write_text("")
        return mock_master(request)

    with (
        Client("1@lic1", transport=httpx.MockTransport(break_directory_and_respond)) as client,
        pytest.raises(ConfigError, match="could not save"),
    ):
        client.borrow("X", for_s=DAY_S)
    assert request_methods == ["PUT", "DELETE"]


@contextmanager
def limit_file_size(max_bytes: int, error_number: int = errno.ENOSPC) -> Iterator[None]:
    """Make writes of borrowed seat files larger than ``max_bytes`` fail with ``error_number``."""

    def with_limit(write: Callable[..., object]) -> Callable[..., None]:
        def limited_write(path: str, content: bytes, **options: object) -> None:
            if len(content) > max_bytes:
                raise OSError(error_number, os.strerror(error_number), path)
            write(path, content, **options)

        return limited_write

    with (
        patch.object(borrowed_files, "create_file", with_limit(atomic_write.create_file)),
        patch.object(borrowed_files, "replace_file", with_limit(atomic_write.replace_file)),
    ):
        yield


@pytest.fixture
def borrowed_seat_file(triad: FakeTriad) -> Iterator[Path]:
    """Borrow a seat of X for the duration of the test, and yield the path of its file."""
    with Client(triad.servername) as online_client:
        yield Path(online_client.borrow("X", for_s=DAY_S).path)
        online_client.return_borrowed("X")


def test_offline_checkout_never_moves_seat_file_away(borrowed_seat_file: Path) -> None:
    """On Windows, ``swap_file`` takes two renames, and a kill between them would lose the seat."""
    inode = borrowed_seat_file.stat().st_ino
    with (
        patch.object(atomic_write, "swap_file", wraps=atomic_write.swap_file) as swap_file,
        Client(UNREACHABLE_SERVER) as client,
        client.checkout("X", timeout=0),
    ):
        assert borrowed_seat_file.stat().st_ino != inode
    swap_file.assert_not_called()


@pytest.mark.long
@pytest.mark.usefixtures("borrowed_seat_file")
def test_borrowed_seat_is_usable_while_reader_keeps_file_open() -> None:
    """Windows then denies a rename over the file, but still allows ``swap_file``."""
    access_denied = PermissionError(errno.EACCES, "Access is denied")
    access_denied.winerror = 5
    rename = os.replace
    with (
        patch.object(atomic_write, "_swap", rename),
        patch.object(os, "replace", side_effect=access_denied),
        Client(UNREACHABLE_SERVER) as client,
        client.checkout("X") as lease,
    ):
        assert lease.is_borrowed


@pytest.mark.usefixtures("borrowed_seat_file")
@pytest.mark.parametrize("error_number", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
def test_borrowed_seat_is_usable_on_full_disk(triad: FakeTriad, error_number: int) -> None:
    """A seat is already borrowed. Locking and the detection of clock rollback must still work."""
    with Client(UNREACHABLE_SERVER) as offline_client, limit_file_size(0, error_number):
        with offline_client.checkout("X", timeout=0) as lease:
            assert lease.is_borrowed
            with pytest.raises(NoServerReachable, match="another application is using it"):
                offline_client.checkout("X", timeout=0)
        with Client(triad.servername) as client, pytest.raises(ConfigError, match="could not save"):
            client.return_borrowed("X")
        earlier_s = datetime.now(UTC).timestamp() - 9 * DAY_S
        with (
            patch("palclient.client.wall_clock.read_clock", lambda: earlier_s),
            pytest.raises(NoServerReachable, match="clock"),
        ):
            offline_client.checkout("X", timeout=0)


@pytest.mark.parametrize("error_number, is_lockable", [(errno.EACCES, True), (errno.ENOSPC, False)])
def test_write_protected_or_unlockable_borrowed_seat_is_not_used(
    borrowed_seat_file, error_number, is_lockable
) -> None:
    """A borrowed seat needs a lock and a writable file, although a full disk alone is tolerated.

    Here either writes are denied, or the disk is full and the lock file cannot be opened.
    """
    if not is_lockable:
        # A directory in place of the lock file makes locking fail.
        borrowed_seat_file.with_suffix(".lock").unlink()
        borrowed_seat_file.with_suffix(".lock").mkdir()
    with (
        Client(UNREACHABLE_SERVER) as offline_client,
        limit_file_size(0, error_number),
        pytest.raises(NoServerReachable, match="could not save"),
    ):
        offline_client.checkout("X", timeout=0)


@pytest.mark.parametrize("max_bytes, expected_methods", [(100, []), (600, ["PUT", "DELETE"])])
def test_borrow_on_full_disk_leaves_no_seat_or_file(
    state_dir: Path, max_bytes: int, expected_methods: list[str]
) -> None:
    """Depending on the limit, saving fails before the request is sent or after the grant."""
    mock_master = fakeserver.answer({"X": 1})
    request_methods = []

    def record_request(request: httpx.Request) -> httpx.Response:
        request_methods.append(request.method)
        return mock_master(request)

    with Client("1@lic1", transport=httpx.MockTransport(record_request)) as client:
        with limit_file_size(max_bytes), pytest.raises(ConfigError, match="could not save"):
            client.borrow("X", for_s=DAY_S)
        assert request_methods == expected_methods
        assert client.borrowed() == ()
        assert not [path for path in state_dir.rglob("*") if path.is_file()]


class CheckinResponseDroppingTransport(httpx.HTTPTransport):
    """Delivers check-in requests, but loses their responses."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send the request, and simulate a lost response if it is a check-in (DELETE)."""
        response = super().handle_request(request)
        if request.method == "DELETE":
            response.close()
            raise httpx.ReadError("lost", request=request)
        return response


def test_borrowed_seat_with_unconfirmed_return_is_unusable(triad: FakeTriad) -> None:
    """The master may have processed the return and granted the seat to someone else."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        with (
            Client(triad.servername, transport=CheckinResponseDroppingTransport()) as lossy_client,
            pytest.raises(NoServerReachable),
        ):
            lossy_client.return_borrowed("X", timeout=0)
        assert seats_in_use(triad) == 0
        assert "its return is not confirmed" in client.borrowed()[0].problem

        client.return_borrowed("X")
        assert client.borrowed() == ()


@pytest.mark.long(each_python=True)
def test_unconfirmed_borrow_can_be_returned_later(triad: FakeTriad) -> None:
    """The server may have granted the seat, so the client must store its ID."""

    def drop_response(request: httpx.Request) -> httpx.Response:
        raise httpx.ReadError("lost", request=request)

    with (
        Client("1@lic1", transport=httpx.MockTransport(drop_response)) as client,
        pytest.raises(NoServerReachable, match="palclient borrow --return X"),
    ):
        client.borrow("X", for_s=DAY_S, timeout=0)
    with Client(triad.servername) as client:
        (pending,) = client.borrowed()
        assert pending.problem == "no license server has confirmed it"
        client.return_borrowed("X")
        assert client.borrowed() == ()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="POSIX only: fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_forked_child_does_not_keep_borrowed_seat_locked(triad: FakeTriad) -> None:
    """After the parent's check-in, the seat is usable again while a forked child still runs."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        lease = client.checkout("X", offline="prefer")
        reader, writer = os.pipe()
        child_pid = os.fork()
        if child_pid == 0:
            # Stay alive until the parent closes the pipe.
            os.close(writer)
            os.read(reader, 1)
            os._exit(0)
        lease.checkin()
        client.checkout("X", offline="prefer").checkin()
        os.close(writer)
        os.waitpid(child_pid, 0)
        os.close(reader)
        client.return_borrowed("X")


def test_borrow_command_borrows_lists_and_returns_seat(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    servers = ["--servers", triad.servername]
    assert cli.main(["borrow", "X", "--for", "3d", *servers]) == 0
    assert capsys.readouterr().out.startswith("Borrowed: X until ")
    assert cli.main(["borrow", "--list", "--json", *servers]) == 0

    (seat,) = json.loads(capsys.readouterr().out)["seats"]
    assert seat["feature"] == "X"
    assert seat["count"] == 1
    assert seat["problem"] == ""

    # The list also detects a tampered file.
    path = Path(seat["path"])
    path.write_text(path.read_text("utf-8").replace('"count": 1', '"count": 9'), "utf-8")
    assert cli.main(["borrow", "--list", *servers]) == 1
    assert "it was changed after palclient had written it" in capsys.readouterr().out

    # Restore the file, so that the seat can be returned.
    path.write_text(path.read_text("utf-8").replace('"count": 9', '"count": 1'), "utf-8")
    assert cli.main(["borrow", "--return", "X", *servers]) == 0
    assert cli.main(["borrow", "--list", *servers]) == 0
    assert seats_in_use(triad) == 0


@pytest.mark.parametrize(
    "arguments", [["X"], ["--for", "3d"], ["X", "--for", "3"], ["X", "--for", "1d", "--list"]]
)
def test_borrow_usage_error_exits_with_2(arguments: list[str]) -> None:
    with pytest.raises(SystemExit) as exc_info:
        cli.main(["borrow", *arguments])
    assert exc_info.value.code == 2


def test_another_process_can_use_borrowed_seat_offline(triad: FakeTriad) -> None:
    code = (
        "import palclient;"
        f" print(palclient.checkout('X', servers='{UNREACHABLE_SERVER}', timeout=0).valid)"
    )
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        result = subprocess.run(
            [sys.executable, "-W", "ignore", "-c", code],
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert result.stdout == "True\n", result.stderr
        client.return_borrowed("X")


def test_doctor_test_checkout_does_not_fall_back_to_borrowed_seat(triad: FakeTriad) -> None:
    """The test checkout of ``doctor`` must fail without a server, even if a seat is borrowed.

    Using that seat would hide a master that stopped responding after the status request.
    """
    with Client(triad.servername) as online_client, Client(UNREACHABLE_SERVER) as offline_client:
        online_client.borrow("X", for_s=DAY_S)
        facts = collector._try_checkout(
            offline_client, DiagnosticData(at=datetime.now(UTC), usage=online_client.usage()), 0.0
        )
        online_client.return_borrowed("X")
    assert isinstance(facts.seat_error, NoServerReachable)


@pytest.mark.long
@pytest.mark.parametrize("first_timeout_s", [0.5, 3.5])
def test_offline_threads_share_borrowed_seat_on_slow_disk(triad, monkeypatch, first_timeout_s):
    """The other threads time out together with the first one, or long before it."""
    record_use = borrowed_files.BorrowedSeatStore.record_use

    def record_use_slowly(store, now):
        time.sleep(0.3)
        record_use(store, now)

    def call(timeout_s):
        return palclient.seat("X", servers=UNREACHABLE_SERVER, timeout=timeout_s)

    monkeypatch.setattr(shared_lease, "_managers", {})
    monkeypatch.setattr(shared_lease, "FALLBACK_WAIT_S", 2.3)  # Allows for a busy machine.
    with Client(triad.servername) as client, ThreadPoolExecutor(8) as pool:
        client.borrow("X", for_s=DAY_S)
        monkeypatch.setattr(borrowed_files.BorrowedSeatStore, "record_use", record_use_slowly)
        first_call = pool.submit(call, first_timeout_s)
        wait_until(lambda: shared_lease._managers, "the first call has started")
        leases = [*pool.map(call, [0.5] * 7), first_call.result()]
        assert len({lease.id for lease in leases}) == 1
        assert leases[0].is_borrowed
        leases[0]._shared.lease.checkin()
        client.return_borrowed("X")
