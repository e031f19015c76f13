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
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import httpx
import pytest

import fakeserver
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
    atomic_write,
    cli,
)
from palclient.client.sources.borrowed import files as borrowed_files
from palclient.client.sources.borrowed.offline_use import checkout_borrowed_seat
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import CheckoutRequest
from palclient.diagnosis import collector
from palclient.diagnosis.data import DiagnosticData
from palclient.models import Holder
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    wait_until,
)

DEAD = "1@127.0.0.1"  # nothing listens there
DAY_S = 86400.0


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad that signs; each test returns its seats."""
    with FakeTriad(
        features={"X": 3}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as made:
        made.wait_for_master(WAIT_TIMEOUT_S)
        yield made


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Keep the borrowed seats of each test in a directory of its own."""
    for name in ("HOME", "XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path))
    return tmp_path


def in_use(triad: FakeTriad) -> int:
    """Return how many seats of X are taken."""
    triad.wait_for_master(WAIT_TIMEOUT_S)  # a busy machine may have caused an election
    return int(triad.usage()["features"][0]["in_use"])


def test_a_borrowed_seat_is_used_without_a_server(triad: FakeTriad) -> None:
    """B1, B2, B3: by one lease at a time; then it is returned."""
    with Client(triad.servername) as office:
        seat = office.borrow("X", for_s=DAY_S)
        assert seat.problem == ""
        assert in_use(triad) == 1
        with Client(DEAD) as away, away.checkout("X", timeout=0) as lease:
            assert lease.is_borrowed
            assert lease.valid
            assert lease.borrowed_until == seat.until.replace(microsecond=0)
            with pytest.raises(NoServerReachable, match="another application is using it"):
                away.checkout("X", timeout=0)
            with pytest.raises(ConfigError, match="it is in use"):
                office.return_borrowed("X")
        assert lease.expires_in() == 0
        assert [one.path for one in office.return_borrowed("X")] == [seat.path]
        assert office.borrowed() == ()
        assert in_use(triad) == 0
        with pytest.raises(ConfigError, match="no borrowed X seat"):
            office.return_borrowed("X")


def test_a_program_is_told_when_its_borrowed_seat_ends() -> None:
    """B2: no renewal can tell it."""
    events = list[Event]()
    with (
        FakeTriad(
            features={"X": 3}, in_process=True, signed=True, heartbeat_s=FAST_HEARTBEAT_S
        ) as triad,
        Client(triad.servername, on_event=events.append) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        client.borrow("X", for_s=4.0)
        # With "auto" it would be valid again at once, with a seat of the servers.
        lease = client.checkout("X", offline="prefer", reacquire="never")
        wait_until(lambda: any(isinstance(event, Lost) for event in events), "its end is reported")
        assert not lease.valid
        with pytest.raises(LeaseLost, match="the time for which it was borrowed is over"):
            lease.ensure_held()
        lease.checkin()
        wait_until(lambda: in_use(triad) == 0, "the servers have it back")


@pytest.mark.filterwarnings("ignore:.*without checkin:ResourceWarning")
def test_an_interrupted_checkout_lets_go_of_the_borrowed_seat(triad: FakeTriad) -> None:
    """B2: else no program could use it until this one ends."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        with (
            patch.object(client._provider.open().leases, "wake", side_effect=KeyboardInterrupt),
            pytest.raises(KeyboardInterrupt),
        ):
            client.checkout("X", offline="prefer")
        gc.collect()
        with client.checkout("X", offline="prefer") as lease:
            assert lease.is_borrowed
        client.return_borrowed("X")


def test_a_server_is_asked_first_unless_the_caller_prefers_the_borrowed_seat(
    triad: FakeTriad,
) -> None:
    """B2: ``offline``."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        with client.checkout("X") as online, client.checkout("X", offline="prefer") as borrowed:
            assert online.is_borrowed is False
            assert borrowed.is_borrowed is True
            assert online.borrowed_until is None
        with Client(DEAD) as away, pytest.raises(NoServerReachable) as caught:
            away.checkout("X", timeout=0, offline="never")
        assert "borrowed" not in str(caught.value)
        client.return_borrowed("X")
        with pytest.raises(ConfigError, match="offline must be"):
            client.checkout("X", offline="yes")


def test_a_seat_whose_grant_was_lost_is_returned_if_a_borrowed_one_replaces_it() -> None:
    """B2: never two seats for one checkout, also before the ttl ends."""

    def count_grants():
        # The seats in use do not tell: the return may have been served already.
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
            wait_until(lambda: in_use(triad) == 1, "the other seat is back")
            assert lease.valid
        client.return_borrowed("X")


def test_a_dropped_lease_of_a_borrowed_seat_returns_nothing_to_the_triad(triad: FakeTriad) -> None:
    """B1: the seat stays borrowed, and can be used again."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        lease = client.checkout("X", offline="prefer")
        with pytest.warns(ResourceWarning):  # noqa: PT031 - some interpreters need the second
            del lease
            gc.collect()
        client.checkout("X", offline="prefer").checkin()
        assert in_use(triad) == 1
        client.return_borrowed("X")


@pytest.mark.parametrize("when", ["before", "after"])
def test_a_seat_that_is_taken_while_the_client_closes_is_free_again(
    triad: FakeTriad, when: str
) -> None:
    """The client closes just before the seat is taken, or just after."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=3600)
        session = client._provider.open()
        holder = Holder(user="ann", host="pc7")
        request = CheckoutRequest(
            id="1", feature="X", version="0", count=1, holder=holder, nonce="1"
        )

        def new_lease(record: LeaseRecord) -> LeaseRecord:
            client.close()
            return record

        if when == "before":
            client.close()
        lease = checkout_borrowed_seat(session, request, new_lease, [], LeaseRecord)
        with pytest.raises(ClientClosed):
            session.start_offline_lease(request.id, lease)
    assert session.leases._offline_leases == {}
    with Client(triad.servername) as client:
        client.checkout("X", offline="prefer").checkin()
        client.return_borrowed("X")


def test_an_application_with_publisher_keys_checks_the_borrowed_seat(triad: FakeTriad) -> None:
    """K2, K3: the seat was borrowed on the command line, which has no keys."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        keys = triad.publisher_keys
        with Client(DEAD, publisher_keys=keys) as away:
            away.checkout("X", timeout=0).checkin()
        with (
            Client(DEAD, publisher_keys=["ab" * 32]) as other,
            pytest.raises(NoServerReachable, match="not signed by the publisher"),
        ):
            other.checkout("X", timeout=0)
        client.return_borrowed("X")


def test_the_answer_to_another_request_with_the_same_nonce_is_none(triad: FakeTriad) -> None:
    """K2, K3: somebody on the way changes the feature or the id, and an honest server signs."""

    def relay(request: httpx.Request) -> httpx.Response:
        url, content = str(request.url), request.content.replace(b'"X"', b'"Z"')
        if request.method == "DELETE":
            url = url[:-12] + "0" * 12
        return onward.request(request.method, url, content=content, headers=request.headers)

    master, keys = triad.wait_for_master(WAIT_TIMEOUT_S).endpoint, triad.publisher_keys
    with (
        httpx.Client(trust_env=False) as onward,
        Client(triad.servername) as office,
        Client(master, publisher_keys=keys, transport=httpx.MockTransport(relay)) as client,
    ):
        calls: list[Callable[[], object]] = [
            lambda: client.checkout("X", timeout=0),
            lambda: client.borrow("X", for_s=DAY_S, timeout=0),
            lambda: client.return_borrowed("X", timeout=0),
        ]
        for call in calls:
            with pytest.raises(NoServerReachable, match="does not match this answer and request"):
                call()
        office.return_borrowed("X")


def test_a_signed_loan_is_extended_and_handed_back_to_its_lease(triad: FakeTriad) -> None:
    """B9, K2: the file has the signed answer for the new id."""
    keys = triad.publisher_keys
    with Client(triad.servername, publisher_keys=keys) as client, client.checkout("X") as lease:
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
        longer = lease.borrow(for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S)
        assert longer.problem == ""
        assert client.borrowed() == (longer,)
        lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert in_use(triad) == 1
    assert in_use(triad) == 0


def test_an_event_loop_borrows_too(triad: FakeTriad) -> None:
    """api.md: the same names, awaited."""

    async def borrow() -> None:
        async with AsyncClient(triad.servername) as client:
            await client.borrow("X", for_s=DAY_S)
            async with client.checkout("X", offline="prefer") as lease:
                assert lease.is_borrowed
            assert len(await client.borrowed()) == 1
            await client.return_borrowed("X")

    asyncio.run(borrow())
    assert in_use(triad) == 0


def test_a_borrowed_seat_outlives_the_loss_of_each_node_in_turn() -> None:
    """B1: each comes back with an empty disk, and nobody else gets the seat."""
    with (
        FakeTriad(features={"X": 1}, in_process=True, signed=True) as triad,
        Client(triad.servername, publisher_keys=triad.publisher_keys) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        client.borrow("X", for_s=DAY_S)
        for node in triad.nodes:
            node.kill()
            with pytest.raises(SeatsTaken):
                client.checkout("X", timeout=WAIT_TIMEOUT_S, offline="never")
            for name in ("ballot.json", "table.log"):
                (node.folder / name).unlink()
            node.restart()
            triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert [seat.problem for seat in client.borrowed()] == [""]
        client.return_borrowed("X")
        client.checkout("X").checkin()


def test_a_lost_triad_keeps_the_seat_borrowed(triad: FakeTriad) -> None:
    """B3: the file stays, and the error says so."""
    with Client(triad.servername) as client, Client(DEAD) as away:
        client.borrow("X", for_s=DAY_S)
        with pytest.raises(NoServerReachable, match="The seat stays borrowed"):
            away.return_borrowed("X", timeout=0)
        assert len(away.borrowed()) == 1
        client.return_borrowed("X")


def test_borrowed_seats_are_listed_without_a_servername(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The list is on this computer; a wrong SERVERNAME must not hide it."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        for value in ("", "27000@a;27000@b"):
            monkeypatch.setenv("PALCLIENT_SERVERNAME", value)
            assert cli.main(["borrow", "--list"]) == 0
            assert capsys.readouterr().out.startswith("X: 1 until ")
        client.return_borrowed("X")
    with pytest.raises(ClientClosed):
        client.borrowed()


@pytest.fixture
def _mock_date_in_past(monkeypatch):
    monkeypatch.setattr("fakeserver.mock_master.time", lambda: time.time() - DAY_S)


@pytest.mark.usefixtures("_mock_date_in_past")
def test_a_seat_that_has_ended_is_told_once(state: Path) -> None:
    """B3: then its file is gone."""
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with Client("1@lic1", transport=transport) as client:
        client.borrow("X", for_s=0.001)
        (ended,) = client.borrowed()
        assert ended.problem.startswith("it ended at ")
        assert client.borrowed() == ()
    assert not [path for path in state.rglob("*") if path.is_file()]


@pytest.mark.usefixtures("_mock_date_in_past")
def test_each_command_tells_and_removes_a_seat_that_has_ended(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """B3."""
    with Client("1@lic1", transport=httpx.MockTransport(fakeserver.answer({"Y": 2}))) as client:
        for command in ("--for=1h", "--return"):
            ended = client.borrow("Y", for_s=0.001)
            assert cli.main(["borrow", "X", command, "--servers", triad.servername]) == 0
            assert "seat of Y cannot be used: it ended at" in capsys.readouterr().err
            assert not Path(ended.path).exists()


def test_another_triad_does_not_take_back_a_seat(triad: FakeTriad) -> None:
    """B3: after a redirect the file would be removed, while the seat stays taken for days."""
    other = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with Client(triad.servername) as old, Client("1@lic1", transport=other) as new:
        seat = old.borrow("X", for_s=DAY_S)
        with pytest.raises(ConfigError, match="borrowed from another triad"):
            new.return_borrowed("X")
        assert old.return_borrowed("X") == (seat,)


def test_a_refused_seat_leaves_no_file(state: Path, triad: FakeTriad) -> None:
    """B1."""
    with Client(triad.servername) as client, pytest.raises(CheckoutDenied):
        client.borrow("NONE", for_s=DAY_S)
    assert not [path for path in state.rglob("*") if path.is_file()]


def test_without_a_place_for_the_file_no_seat_is_taken(state: Path, triad: FakeTriad) -> None:
    """Disks full while borrowing."""
    (state / "palclient").write_text("")
    with Client(triad.servername) as client, pytest.raises(ConfigError, match="could not save"):
        client.borrow("X", for_s=DAY_S)
    assert in_use(triad) == 0


def test_a_disk_that_fills_up_meanwhile_gives_the_seat_back(state: Path) -> None:
    """Disks full while borrowing."""
    answer, asked = fakeserver.answer({"X": 1}), []

    def fill_up(request: httpx.Request) -> httpx.Response:
        asked.append(request.method)
        if request.method == "PUT":
            (state / "palclient").rename(state / "moved")
            (state / "palclient").write_text("")
        return answer(request)

    with (
        Client("1@lic1", transport=httpx.MockTransport(fill_up)) as client,
        pytest.raises(ConfigError, match="could not save"),
    ):
        client.borrow("X", for_s=DAY_S)
    assert asked == ["PUT", "DELETE"]


@contextmanager
def room_for(size: int, code: int = errno.ENOSPC) -> Iterator[None]:
    """Let the disk have room for so many bytes; that nothing half-written stays is tested apart."""

    def limited(write: Callable[[str, bytes], object]) -> Callable[[str, bytes], None]:
        def attempt(path: str, content: bytes) -> None:
            if len(content) > size:
                raise OSError(code, os.strerror(code), path)
            write(path, content)

        return attempt

    with (
        patch.object(borrowed_files, "create_file", limited(atomic_write.create_file)),
        patch.object(borrowed_files, "replace_file", limited(atomic_write.replace_file)),
    ):
        yield


@pytest.fixture
def loan_file(triad: FakeTriad) -> Iterator[Path]:
    with Client(triad.servername) as office:
        yield Path(office.borrow("X", for_s=DAY_S).path)
        office.return_borrowed("X")


@pytest.mark.usefixtures("loan_file")
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
def test_a_borrowed_seat_works_on_a_full_disk(code: int) -> None:
    """The lock and the stored time of last use still apply."""
    with Client(DEAD) as laptop, room_for(0, code):
        with laptop.checkout("X", timeout=0) as lease:
            assert lease.is_borrowed
            with pytest.raises(NoServerReachable, match="another application is using it"):
                laptop.checkout("X", timeout=0)
        with pytest.raises(ConfigError, match="could not save"):
            laptop.return_borrowed("X", timeout=0)
        earlier_s = datetime.now(UTC).timestamp() - 9 * DAY_S
        with (
            patch("palclient.client.wall_clock.read_clock", lambda: earlier_s),
            pytest.raises(NoServerReachable, match="clock"),
        ):
            laptop.checkout("X", timeout=0)


@pytest.mark.parametrize("code, has_lock", [(errno.EACCES, True), (errno.ENOSPC, False)])
def test_a_write_protected_or_unlockable_seat_is_not_used(loan_file, code, has_lock) -> None:
    if not has_lock:
        loan_file.with_suffix(".lock").unlink()
        loan_file.with_suffix(".lock").mkdir()
    with (
        Client(DEAD) as laptop,
        room_for(0, code),
        pytest.raises(NoServerReachable, match="could not save"),
    ):
        laptop.checkout("X", timeout=0)


@pytest.mark.parametrize("size, sent", [(100, []), (600, ["PUT", "DELETE"])])
def test_a_full_disk_takes_no_seat(state: Path, size: int, sent: list[str]) -> None:
    """The disk is full before the seat is taken, or when the answer is to be kept."""
    answer, asked = fakeserver.answer({"X": 1}), []

    def note(request: httpx.Request) -> httpx.Response:
        asked.append(request.method)
        return answer(request)

    with Client("1@lic1", transport=httpx.MockTransport(note)) as client:
        with room_for(size), pytest.raises(ConfigError, match="could not save"):
            client.borrow("X", for_s=DAY_S)
        assert asked == sent
        assert client.borrowed() == ()
        assert not [path for path in state.rglob("*") if path.is_file()]


class LostReturns(httpx.HTTPTransport):
    """A network that loses the answers to returns."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send the request, and lose the answer."""
        response = super().handle_request(request)
        if request.method == "DELETE":
            response.close()
            raise httpx.ReadError("lost", request=request)
        return response


def test_a_seat_whose_return_may_have_been_served_is_not_used(triad: FakeTriad) -> None:
    """B6: a master may have given it to somebody else."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        with (
            Client(triad.servername, transport=LostReturns()) as lossy,
            pytest.raises(NoServerReachable),
        ):
            lossy.return_borrowed("X", timeout=0)
        assert in_use(triad) == 0
        assert "its return is not confirmed" in client.borrowed()[0].problem
        client.return_borrowed("X")
        assert client.borrowed() == ()


def test_a_seat_without_an_answer_can_be_given_back_later(triad: FakeTriad) -> None:
    """B1: the servers may have lent it, so its id is kept."""

    def lose_reply(request: httpx.Request) -> httpx.Response:
        raise httpx.ReadError("lost", request=request)

    with (
        Client("1@lic1", transport=httpx.MockTransport(lose_reply)) as client,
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
def test_a_forked_child_does_not_keep_the_seat_in_use(triad: FakeTriad) -> None:
    """A child owns nothing of its parent's."""
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        lease = client.checkout("X", offline="prefer")
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            os.close(writer)
            os.read(reader, 1)
            os._exit(0)
        lease.checkin()
        client.checkout("X", offline="prefer").checkin()
        os.close(writer)
        os.waitpid(child, 0)
        os.close(reader)
        client.return_borrowed("X")


def test_the_command_line_borrows_lists_and_returns(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """B1, B3."""
    servers = ["--servers", triad.servername]
    assert cli.main(["borrow", "X", "--for", "3d", *servers]) == 0
    assert capsys.readouterr().out.startswith("Borrowed: X until ")
    assert cli.main(["borrow", "--list", "--json", *servers]) == 0
    (seat,) = json.loads(capsys.readouterr().out)["seats"]
    assert seat["feature"] == "X"
    assert seat["count"] == 1
    assert seat["problem"] == ""
    path = Path(seat["path"])
    path.write_text(path.read_text("utf-8").replace('"count": 1', '"count": 9'), "utf-8")
    assert cli.main(["borrow", "--list", *servers]) == 1
    assert "it was changed after palclient had written it" in capsys.readouterr().out
    path.write_text(path.read_text("utf-8").replace('"count": 9', '"count": 1'), "utf-8")
    assert cli.main(["borrow", "--return", "X", *servers]) == 0
    assert cli.main(["borrow", "--list", *servers]) == 0
    assert in_use(triad) == 0


@pytest.mark.parametrize(
    "arguments", [["X"], ["--for", "3d"], ["X", "--for", "3"], ["X", "--for", "1d", "--list"]]
)
def test_wrong_usage_is_refused(arguments: list[str]) -> None:
    """Exit code 2."""
    with pytest.raises(SystemExit) as caught:
        cli.main(["borrow", *arguments])
    assert caught.value.code == 2


def test_another_process_uses_the_seat(triad: FakeTriad) -> None:
    """B2: as the traveller's application does."""
    code = f"import palclient; print(palclient.checkout('X', servers='{DEAD}', timeout=0).valid)"
    with Client(triad.servername) as client:
        client.borrow("X", for_s=DAY_S)
        done = subprocess.run(
            [sys.executable, "-W", "ignore", "-c", code],
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert done.stdout == "True\n", done.stderr
        client.return_borrowed("X")


def test_doctor_does_not_count_a_borrowed_seat_as_a_checkout(triad: FakeTriad) -> None:
    """The check is about the servers, here a master that stopped answering after its status."""
    with Client(triad.servername) as office, Client(DEAD) as away:
        office.borrow("X", for_s=DAY_S)
        facts = collector._try_checkout(
            away, DiagnosticData(at=datetime.now(UTC), usage=office.usage()), 0.0
        )
        office.return_borrowed("X")
    assert isinstance(facts.seat_error, NoServerReachable)
