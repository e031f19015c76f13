"""A seat is never in two places while it is borrowed, extended or returned (B9), with palserver."""

import asyncio
import logging
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import httpx
import pytest

from palclient import (
    AsyncClient,
    CheckoutDenied,
    CheckoutTimeout,
    Client,
    ConfigError,
    Holder,
    Lost,
    NoQuorum,
    ProtocolError,
    SeatsTaken,
    TriadUnavailable,
    checkout,
    cli,
)
from palclient.client.sources.borrowed import files as borrowed_files
from palclient.values import replace
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until
from tests.support.processes.released_servers import VersionedServer
from tests.support.processes.servers import DAY_S, HOST, ServerProcess
from tests.support.releases import home_environment, release_source
from tests.support.systems import needs_posix

pytestmark = [pytest.mark.real, pytest.mark.long]

DEAD = "1@127.0.0.1"
NO_POOL = httpx.Limits(max_keepalive_connections=0)
TODAY, V3, V2 = "today", "3c9e8fe3", "4e4238f4"
# Each test has a feature of its own, so that one server of each version serves them all.
KINDS = {
    "ONE": "1 BORROW=720",
    "THREE": "3 BORROW=720",
    "UH": "1 BORROW=720 DUP_GROUP=UH",
    "UHD": "3 BORROW=720 DUP_GROUP=UHD",
    "BARRED": "1 BORROW=720",
}
FEATURES = {f"{kind}{n}": f"permanent {rest}" for kind, rest in KINDS.items() for n in range(60)}
NUMBERS = {kind: count() for kind in KINDS}


@pytest.fixture(autouse=True)
def _own_state(tmp_path, monkeypatch):
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


@pytest.fixture(scope="module")
def get_server(tmp_path_factory):
    started = {}

    def start(version):
        folder = tmp_path_factory.mktemp(version) / "server"
        if version == TODAY:
            server = stack.enter_context(ServerProcess(folder))
            server.write_license(**FEATURES)
            server.options_file.write_text("EXCLUDE_BORROW BARRED0 USER ann\n")
            return server.start()
        server = stack.enter_context(VersionedServer(folder, release_source(version)))
        lines = [f"SERVER {HOST} ANY {server.port}", f"VENDOR {server.vendor}"]
        lines += [f"FEATURE {n} {server.vendor} 1.0 {x} SIGN=0123ABCD" for n, x in FEATURES.items()]
        server.license_file.write_text("\n".join([*lines, ""]))
        return server.start()

    with ExitStack() as stack:
        yield lambda version: started.get(version) or started.setdefault(version, start(version))


@pytest.fixture
def pool(get_server):
    with ExitStack() as stack:
        yield lambda kind="ONE", version=TODAY: Pool(get_server(version), kind, stack)


class Pool:
    """A feature that no other test uses."""

    def __init__(self, server, kind, stack):
        self.server, self._stack = server, stack
        self.feature = f"{kind}{next(NUMBERS[kind])}"
        self.network, self.events, self._leases = Network(), [], []
        # Last of all, when the clients are closed.
        stack.callback(self._leases.clear)

    def program(self, pid=1, display=":0", servers=None):
        """Return a client as a program of ann has it."""
        holder = Holder(user="ann", host="pc7", display=display, pid=pid)
        return self._stack.enter_context(
            Client(
                servers or self.server.servername,
                holder=holder,
                timeout=0 if servers else WAIT_TIMEOUT_S,
                transport=self.network,
                on_event=self.events.append,
            )
        )

    def checkout(self, client=None, **arguments):
        """Return a lease, by default of a new program."""
        lease = (client or self.program()).checkout(self.feature, **arguments)
        self._leases.append(lease)  # one that is dropped would be returned
        return lease

    def is_free(self):
        """Whether another user gets a seat."""
        answer = self.server.checkout(user="bob", feature=self.feature)
        if answer.status == 201:
            self.server.checkin(answer.body["id"])
        return answer.status == 201

    def seats(self):
        """Return how many seats are taken, and how many loans there are."""
        usage = self.server.pool(self.feature)
        return usage["in_use"], len(usage.get("lingering", ()))


class Network(httpx.BaseTransport):
    """Loses the answers to PUT requests, or keeps these requests back. Then it is cut."""

    def __init__(self):
        self.send = httpx.HTTPTransport(limits=NO_POOL).handle_request
        self.fault, self.is_cut, self._kept = "", False, None

    def handle_request(self, request):
        """Send a request, unless a fault is set."""
        if self.is_cut:
            raise httpx.ConnectError("cut", request=request)
        if not self.fault or request.method != "PUT":
            return self.send(request)
        fault, self.fault, self.is_cut = self.fault, "", True
        if fault == "unsent":
            raise httpx.ConnectError("cut", request=request)
        self._kept = request
        if fault == "lost":
            self.deliver()
        raise httpx.ReadError(fault, request=request)

    def deliver(self):
        """Let the request arrive that was kept back."""
        if (request := self._kept) is not None:
            self._kept = None
            httpx.request(
                request.method,
                request.url,
                content=request.content,
                trust_env=False,
                timeout=WAIT_TIMEOUT_S,
            )

    def close(self):
        """Several clients use it."""


def fail(pool, fault, call, **arguments):
    pool.network.fault = fault
    with pytest.raises(TriadUnavailable) as caught:
        call(timeout=0, **arguments)
    assert not pool.network.fault
    return caught.value


def has_no_files():
    return not list(borrowed_files.get_directory().iterdir())


def losses(pool):
    return [event for event in pool.events if isinstance(event, Lost)]


# --- lease to loan --------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("version", [TODAY, V3, V2])
@pytest.mark.parametrize("fault", ["lost", "late"])
def test_a_lease_keeps_its_seat_if_its_loan_is_not_answered(pool, version, fault):
    pool = pool(version=version)
    lease = pool.checkout()
    fail(pool, fault, lease.borrow, for_s=DAY_S)
    with Client(pool.server.servername) as command, pytest.raises(ConfigError):
        command.return_borrowed(pool.feature, timeout=0.1)
    assert not pool.is_free()
    pool.network.is_cut = False
    wait_until(lambda: has_no_files() and lease.valid, "the loan is taken back")
    pool.network.deliver()
    assert lease.is_borrowed is False
    assert pool.seats() == (1, 0)
    assert losses(pool) == []
    assert pool.server.renews(lease.grant.id)


def test_an_older_server_frees_the_seat_only_while_the_lease_is_not_valid(pool, caplog):
    pool = pool(version=V3)
    lease, send, seen = pool.checkout(), pool.network.send, []

    def let_bob_in(request):
        response = send(request)
        if request.method == "DELETE" and not seen:
            seen.append(
                (pool.server.checkout(user="bob", feature=pool.feature).status, lease.valid)
            )
        return response

    fail(pool, "lost", lease.borrow, for_s=DAY_S)
    with caplog.at_level(logging.WARNING), patch.object(pool.network, "send", let_bob_in):
        pool.network.is_cut = False
        wait_until(lambda: losses(pool), "the lease is lost")
    assert seen == [(201, False)]
    assert lease.valid is False
    assert "older than 0.4.0" in caplog.text


def test_a_loan_can_be_asked_for_again_after_a_lost_answer(pool):
    pool = pool()
    lease = pool.checkout()
    fail(pool, "lost", lease.borrow, for_s=DAY_S)
    with pytest.raises(ConfigError) as caught:
        lease.borrow(for_s=DAY_S, timeout=0.05)
    assert "being borrowed or returned" in caught.value.user_message
    pool.network.is_cut = False
    lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert lease.is_borrowed is True
    assert pool.seats() == (1, 1)


@pytest.mark.parametrize("closes", [False, True])
def test_a_lease_that_ends_returns_the_loan_that_was_not_answered(pool, closes):
    pool = pool()
    client = pool.program()
    lease = pool.checkout(client)
    fail(pool, "lost", lease.borrow, for_s=DAY_S)
    with patch(
        "palclient.client.sources.borrowed.conversion.BorrowToLeaseConverter._request_conversion",
        side_effect=OSError,
    ):
        pool.network.is_cut = False
        client.close() if closes else lease.checkin()
        wait_until(pool.is_free, "the seat is free")


def test_a_full_disk_leaves_the_lease_its_seat(pool):
    pool = pool()
    lease = pool.checkout()
    with (
        patch.object(borrowed_files, "replace_file", side_effect=OSError(28, "No space left")),
        pytest.raises(ConfigError) as caught,
    ):
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert "Free some disk space" in caught.value.user_message
    wait_until(has_no_files, "the loan is taken back")
    assert lease.valid is True
    assert pool.seats() == (1, 0)


@contextmanager
def paused(server):
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


@needs_posix("it stops a process")
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_paused_server_gives_the_seat_to_nobody_else(pool, is_cancelled):
    async def work():
        async with AsyncClient(pool.server.servername, timeout=WAIT_TIMEOUT_S) as client:
            lease = await client.checkout(pool.feature)
            borrowing = lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S if is_cancelled else 0.3)
            with paused(pool.server), pytest.raises((TimeoutError, TriadUnavailable)):
                await asyncio.wait_for(borrowing, 0.3 if is_cancelled else None)
            wait_until(lambda: pool.is_free() or has_no_files(), "the loan is taken back")
            assert pool.is_free() is False
            assert lease.valid is True
            assert pool.seats() == (1, 0)

    pool = pool()
    asyncio.run(work())


# --- extension ------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [TODAY, V3, V2])
@pytest.mark.parametrize("offline", ["prefer", "auto"])
def test_each_start_of_the_program_extends_the_same_loan(pool, version, offline):
    pool = pool("THREE", version)
    seats = []
    for start in (1, 2, 3):
        with pool.program(pid=start) as client:
            lease = pool.checkout(client, offline=offline)
            seats.append(lease.borrow(for_s=start * DAY_S, timeout=WAIT_TIMEOUT_S))
            if start > 1:
                assert lease.borrowed_until == seats[-1].until.replace(microsecond=0)
                assert seats[-1].until > seats[-2].until
        assert pool.seats() == (1, 1)
    assert pool.program().borrowed() == (seats[-1],)


@pytest.mark.parametrize("kind, starts", [("ONE", 1), ("THREE", 2)])
def test_after_a_redirect_the_loan_of_the_old_server_stays_as_it_is(pool, get_server, kind, starts):
    pool = pool(kind)
    with Client(get_server(V3).servername, timeout=WAIT_TIMEOUT_S) as old:
        former = old.borrow(pool.feature, for_s=DAY_S)
        for start in range(starts):
            with pool.program(pid=start + 1) as client:
                lease = pool.checkout(client)
                lease.borrow(for_s=(start + 2) * DAY_S, timeout=WAIT_TIMEOUT_S)
                assert lease.is_borrowed
            wait_until(lambda: pool.seats() == (1, 1), "the new server has lent one seat")
            assert former in old.borrowed()


def test_a_loan_of_an_earlier_release_is_extended(pool):
    pool = pool()
    Path(pool.program().borrow(pool.feature, for_s=DAY_S).path).with_suffix(".notes").unlink()
    pool.checkout(pool.program(pid=2), offline="prefer").borrow(
        for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S
    )
    assert pool.seats() == (1, 1)


@pytest.mark.parametrize("version", [TODAY, V3])
@pytest.mark.parametrize("fault", ["lost", "late"])
def test_a_return_after_an_unanswered_extension_ends_the_whole_loan(pool, version, fault):
    pool = pool(version=version)
    with (
        pool.program() as client,
        Client(pool.server.servername, timeout=WAIT_TIMEOUT_S) as command,
    ):
        lease = pool.checkout(client)
        seat = lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
        fail(pool, fault, lease.borrow, for_s=2 * DAY_S)
        assert lease.valid is True
        assert command.borrowed() == (seat,)
        with pytest.raises(ConfigError):
            command.return_borrowed(pool.feature, timeout=0.1)
        assert not pool.is_free()
        client.close(timeout=0)
        command.return_borrowed(pool.feature)
    pool.network.deliver()
    assert pool.seats() == (0, 0)
    assert has_no_files() is True


@pytest.mark.parametrize("fault, days", [("lost", 2), ("late", 1)])
def test_a_lease_learns_what_became_of_its_extension(pool, fault, days):
    pool = pool()
    lease = pool.checkout()
    first = lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    fail(pool, fault, lease.borrow, for_s=2 * DAY_S)
    pool.network.is_cut = False
    notes = Path(first.path).with_suffix(".notes")
    wait_until(lambda: "former" not in notes.read_text(), "the extension is settled")
    pool.network.deliver()
    wait_until(
        lambda: round((lease.borrowed_until - first.until).total_seconds() / DAY_S) == days - 1,
        "its end",
    )
    lease.borrow(for_s=3 * DAY_S, timeout=WAIT_TIMEOUT_S)
    assert pool.seats() == (1, 1)


# --- loan to lease --------------------------------------------------------------------------------


@pytest.mark.parametrize("by_lease", [True, False])
def test_a_program_returns_its_loan_and_keeps_the_seat_before_those_who_wait(pool, by_lease):
    pool = pool()
    client = pool.program()
    lease = pool.checkout(client)
    for _ in range(2):
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
        assert pool.server.checkout(user="bob", feature=pool.feature, queue=True).status == 202
        lease.return_borrowed(timeout=WAIT_TIMEOUT_S) if by_lease else client.return_borrowed(
            pool.feature
        )
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert lease.borrowed_until is None
        assert pool.seats() == (1, 0)
        assert has_no_files() is True
        assert losses(pool) == []
        assert pool.server.renews(lease.grant.id)
    lease.checkin()
    assert pool.seats() == (0, 0)


@pytest.mark.parametrize("version", [V3, V2])
@pytest.mark.parametrize("kind", ["ONE", "THREE"])
def test_a_program_returns_its_loan_to_an_older_server(pool, version, kind, caplog):
    pool = pool(kind, version)
    pool.program().borrow(pool.feature, for_s=DAY_S)
    lease = pool.checkout(offline="prefer")
    assert lease.borrow_limit_s is None
    with caplog.at_level(logging.WARNING):
        lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert pool.seats() == (1, 0)
    assert ("older than 0.4.0" in caplog.text) == (kind == "ONE")


def test_any_client_returns_the_loan_of_a_lease_that_has_no_client_of_its_own(pool):
    pool = pool()
    with checkout(pool.feature, servers=pool.server.servername, timeout=WAIT_TIMEOUT_S) as lease:
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
        with (
            patch("palclient.core.seat_files.BorrowedSeatRecord.is_from", return_value=False),
            pytest.raises(ConfigError, match="another triad"),
        ):
            pool.program().return_borrowed(pool.feature)
        pool.program().return_borrowed(pool.feature)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert pool.seats() == (1, 0)


def test_a_lease_keeps_only_its_own_seats_of_a_larger_loan(pool):
    pool = pool("THREE")
    pool.program().borrow(pool.feature, for_s=DAY_S, count=3)
    lease = pool.checkout(pool.program(pid=2), offline="prefer")
    assert lease.borrow(for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S).count == 3
    lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
    assert lease.count == 1
    assert pool.seats() == (1, 0)


@pytest.mark.parametrize("fault", ["cut", "unsent"])
def test_a_return_that_reaches_no_server_leaves_the_loan(pool, fault):
    pool = pool()
    lease = pool.checkout()
    seat = lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    pool.network.is_cut = fault == "cut"
    error = fail(pool, "" if fault == "cut" else fault, lease.return_borrowed)
    assert "cannot be reached" in error.user_message
    assert lease.is_borrowed is True
    assert lease.expires_in() > DAY_S / 2
    assert pool.program().borrowed() == (seat,)


@pytest.mark.parametrize("version", [TODAY, V3])
@pytest.mark.parametrize("fault", ["lost", "late"])
def test_an_unanswered_return_leaves_the_lease_one_ttl_and_is_repeated(pool, version, fault):
    pool = pool(version=version)
    lease = pool.checkout()
    ttl_s = lease.grant.ttl_s
    lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    fail(pool, fault, lease.return_borrowed)
    assert 0 < lease.expires_in() < ttl_s
    assert "return is not confirmed" in pool.program().borrowed()[0].problem
    assert not pool.is_free()
    pool.network.is_cut = False
    wait_until(lambda: has_no_files() and lease.valid, "the return is repeated")
    pool.network.deliver()
    assert lease.is_borrowed is False
    assert pool.seats() == (1, 0)
    assert losses(pool) == []


def test_a_return_on_asyncio_can_be_cancelled(pool):
    async def work():
        arrived = asyncio.Event()

        async def hang(request):
            response = await real.handle_async_request(request)
            if (
                b"replaces" in request.content
                and "checkouts" in request.url.path
                and not arrived.is_set()
            ):
                await response.aclose()
                loop.call_soon_threadsafe(arrived.set)
                await asyncio.sleep(WAIT_TIMEOUT_S)
            return response

        loop = asyncio.get_running_loop()
        real = httpx.AsyncHTTPTransport(limits=NO_POOL)
        async with AsyncClient(
            pool.server.servername, transport=httpx.MockTransport(hang)
        ) as client:
            lease = await client.checkout(pool.feature, timeout=WAIT_TIMEOUT_S)
            await lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
            returning = asyncio.create_task(lease.return_borrowed(timeout=WAIT_TIMEOUT_S))
            await asyncio.wait_for(arrived.wait(), WAIT_TIMEOUT_S)
            returning.cancel()
            await asyncio.to_thread(wait_until, has_no_files, "the return is repeated")
            assert lease.valid is True
            assert lease.is_borrowed is False
            assert pool.seats() == (1, 0)

    pool = pool()
    asyncio.run(work())


# --- a program that is killed ---------------------------------------------------------------------

KILLED = """
import os, sys, httpx, palclient
servers, feature, change, when = sys.argv[1:]
real, is_armed = httpx.HTTPTransport(), False
def send(request):
    if is_armed and request.method == "PUT":
        if when == "after":
            real.handle_request(request)
        os._exit(9)
    return real.handle_request(request)
client = palclient.Client(servers, transport=httpx.MockTransport(send), timeout=60)
lease = client.checkout(feature)
if change != "borrow":
    lease.borrow(for_s=86400, timeout=60)
is_armed = True
lease.return_borrowed(timeout=60) if change == "return" else lease.borrow(for_s=172800, timeout=60)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "change, when, loan_days",
    [
        ("borrow", "after", 0),
        ("extend", "before", 1),
        ("extend", "after", 2),
        ("return", "before", 0),
    ],
)
def test_the_next_start_finishes_what_a_killed_program_began(pool, change, when, loan_days):
    pool = pool()
    command = [sys.executable, "-c", KILLED, pool.server.servername, pool.feature, change, when]
    done = subprocess.run(command, env=clean_environment(), timeout=WAIT_TIMEOUT_S, check=False)
    assert done.returncode == 9
    assert not pool.is_free()
    lease = pool.checkout()
    assert round(lease.expires_in() / DAY_S) == loan_days
    assert pool.seats() == (1, min(1, loan_days))


# --- several programs -----------------------------------------------------------------------------


def test_a_second_window_shares_the_loan_and_keeps_it_from_being_returned(pool):
    pool = pool("UH")
    first = pool.checkout()
    first.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    second = pool.checkout(pool.program(pid=2), wait=WAIT_TIMEOUT_S)
    away = pool.checkout(pool.program(pid=3, servers=DEAD))
    assert second.is_borrowed is True
    assert away.is_borrowed is True
    assert pool.seats() == (1, 1)
    with pytest.raises(TriadUnavailable, match="only 1 of the 2"):
        pool.checkout(pool.program(pid=4, servers=DEAD), count=2)
    for leaving, staying in ((first, second), (away, second)):
        with pytest.raises(ConfigError) as caught:
            staying.return_borrowed(timeout=WAIT_TIMEOUT_S)
        assert "Another program or window" in caught.value.user_message
        leaving.checkin()
        with pytest.raises(ConfigError, match="it is in use"):
            pool.program(pid=5).return_borrowed(pool.feature)
    second.return_borrowed(timeout=WAIT_TIMEOUT_S)
    assert not pool.checkout(pool.program(pid=6)).is_borrowed
    assert pool.seats() == (1, 0)


def test_windows_that_open_together_all_share_the_loan(pool):
    pool = pool("UH")
    pool.program().borrow(pool.feature, for_s=DAY_S)
    clients = [pool.program(pid=pid, servers=DEAD) for pid in range(6)]
    with ThreadPoolExecutor(len(clients)) as threads:
        leases = list(threads.map(partial(pool.checkout, offline="prefer"), clients))
    assert all(lease.is_borrowed for lease in leases)


def test_only_programs_of_the_same_group_share_and_they_take_no_free_seat(pool):
    pool = pool("UHD")
    pool.checkout().borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert pool.checkout(pool.program(pid=2)).is_borrowed
    assert pool.seats() == (1, 1)
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        pool.checkout(pool.program(pid=3, display=":1", servers=DEAD))


def test_windows_that_shared_a_seat_online_need_one_loan(pool):
    pool = pool("UHD")
    windows = [pool.checkout(pool.program(pid=pid)) for pid in (1, 2, 3)]
    for lease in windows:
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert pool.seats()[1] == 1


@pytest.mark.parametrize("borrower", [0, 1])
def test_the_last_seat_becomes_a_loan_while_another_window_shares_it(pool, borrower):
    pool = pool("UH")
    windows = [pool.checkout(pool.program(pid=pid)) for pid in (1, 2)]
    lease, other = windows[borrower], windows[1 - borrower]
    for days in (1, 2):
        lease.borrow(for_s=days * DAY_S, timeout=WAIT_TIMEOUT_S)
        assert lease.is_borrowed is True
        assert other.valid is True
        assert pool.seats() == (1, 1)
    lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
    assert lease.valid is True
    assert pool.checkout(pool.program(pid=3)).valid is True
    assert pool.seats() == (1, 0)
    assert pool.is_free() is False
    assert not any(isinstance(event, Lost) for event in pool.events)


def test_a_loan_of_an_older_server_is_not_shared_and_the_error_says_so(pool):
    pool = pool("UH", V3)
    pool.checkout().borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    with pytest.raises(SeatsTaken, match=r"older than 0\.4\.0"):
        pool.checkout(pool.program(pid=2))


def test_a_window_goes_on_with_the_extension_that_another_has_made(pool):
    pool = pool("UH")
    first = pool.checkout()
    first.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    second = pool.checkout(pool.program(pid=2))
    longer = first.borrow(for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S)
    second._record.valid_until -= DAY_S  # its first day is over
    assert second.valid
    assert second.borrowed_until == longer.until.replace(microsecond=0)
    assert losses(pool) == []


def test_a_refresh_shows_the_extension_that_another_window_has_made(pool):
    pool = pool("UH")
    first = pool.checkout()
    first.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    second = pool.checkout(pool.program(pid=2))
    first.borrow(for_s=3 * DAY_S, timeout=WAIT_TIMEOUT_S)
    second.refresh()
    assert second.borrowed_until == first.borrowed_until
    assert pool.seats() == (1, 1)


def test_a_shared_loan_that_runs_out_is_returned_by_its_last_user(pool):
    pool = pool("UH")
    first = pool.checkout()
    first.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    second = pool.checkout(pool.program(pid=2))
    for times, lease in enumerate((first, second), 1):
        assert pool.seats() == (1, 1)
        lease._record.valid_until -= DAY_S
        lease._session.leases.wake()
        wait_until(lambda: len(losses(pool)) == times, "its end")  # noqa: B023
        if lease is first:
            wait_until(lambda: first._record.denial, "its claim is denied")
    wait_until(lambda: first.valid and second.valid, "both have a seat")
    assert pool.seats() == (1, 0)


RELEASED = """
import sys, palclient
client = palclient.Client(sys.argv[1], timeout=60)
print([seat.problem for seat in client.borrowed()])
try:
    client.return_borrowed(sys.argv[2])
except palclient.ConfigError as error:
    print(error)
"""


@pytest.mark.long
@pytest.mark.parametrize("version", [V3, V2])
def test_a_released_client_reads_an_extended_loan_and_returns_it_only_when_unused(pool, version):
    def run_released():
        command = [sys.executable, "-c", RELEASED, pool.server.servername, pool.feature]
        folder = release_source(version).directory
        environment = clean_environment({"PYTHONPATH": str(folder)})
        return subprocess.check_output(
            command, env=environment, cwd=folder, timeout=WAIT_TIMEOUT_S, text=True
        )

    pool = pool("UH")
    with pool.checkout() as lease:
        for days in (1, 2):
            lease.borrow(for_s=days * DAY_S, timeout=WAIT_TIMEOUT_S)
        assert "a program uses it" in run_released()
    assert run_released() == "['']\n"
    assert pool.is_free() is True
    assert pool.program().borrowed() == ()
    assert has_no_files() is True


def test_an_extension_that_a_released_client_left_unanswered_is_not_freed_alone(pool):
    pool = pool()
    lease = pool.checkout()
    lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    (former,) = borrowed_files.iter_stored_seats()
    asked = replace(former.seat, id="00000000-0000-4000-8000-000000000000", answer="")
    former.path.with_stem(asked.id).write_bytes(asked.encode())
    answer = pool.server.checkout(
        asked.id, feature=pool.feature, for_s=DAY_S, replaces=former.seat.id
    )
    assert answer.status == 201
    with pytest.raises(SeatsTaken):
        pool.checkout(pool.program(pid=2))
    with pytest.raises(ConfigError, match="it is in use"):
        pool.program(pid=3).return_borrowed(pool.feature)
    assert not pool.is_free()


@pytest.mark.parametrize(
    "old, new",
    [
        ("{", "["),
        ("notes 1", "notes 2"),
        ('"pid": 1', '"pid": NaN'),
        ("null", '{"former": "../x"}'),
    ],
)
def test_damaged_notes_count_as_none(pool, old, new):
    pool = pool()
    lease = pool.checkout()
    notes = Path(lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S).path).with_suffix(".notes")
    notes.write_text(notes.read_text().replace(old, new))
    assert [stored.read_metadata() for stored in borrowed_files.iter_stored_seats()] == [None]
    lease.borrow(for_s=2 * DAY_S, timeout=WAIT_TIMEOUT_S)
    assert pool.seats() == (1, 1)


# --- what the user reads --------------------------------------------------------------------------


def test_a_user_who_may_not_borrow_is_not_told_that_the_program_is_forbidden(pool):
    pool = pool("BARRED")
    lease = pool.checkout()
    assert lease.borrow_limit_s == 0
    with pytest.raises(CheckoutDenied) as caught:
        lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert caught.value.user_message.startswith("You cannot borrow")


def test_the_user_is_told_why_a_loan_cannot_be_returned(pool, get_server):
    def explain(call, *arguments):
        with pytest.raises(ConfigError) as caught:
            call(*arguments, timeout=WAIT_TIMEOUT_S)
        return caught.value.user_message

    pool = pool()
    client = pool.program()
    lease = pool.checkout(client)
    assert "nothing to return" in explain(lease.return_borrowed)
    assert "nothing to return" in explain(client.return_borrowed, pool.feature)
    lease.borrow(for_s=DAY_S, timeout=WAIT_TIMEOUT_S)
    assert lease.borrow_limit_s == 720 * 3600
    lease.checkin()
    elsewhere = pool.program(servers=get_server(V3).servername)
    assert "another license server" in explain(elsewhere.return_borrowed, pool.feature)
    with pool.checkout(elsewhere, offline="prefer") as lease:
        assert "another license server" in explain(lease.return_borrowed)
    with patch.object(borrowed_files, "read_user_id", return_value="other"):
        assert "another computer or user" in explain(client.return_borrowed, pool.feature)


# --- the command ----------------------------------------------------------------------------------


def test_the_command_borrows_for_the_version_of_the_license_and_names_a_second_loan(pool, capsys):
    pool = pool("THREE")
    command = ["borrow", pool.feature, "--for", "1d", "--servers", pool.server.servername]
    assert cli.main(command) == 0
    assert capsys.readouterr().err == ""
    assert pool.checkout(pool.program(servers=DEAD), version="1.0").is_borrowed
    assert cli.main(command) == 0
    assert f"2 separate borrowed checkouts of {pool.feature}" in capsys.readouterr().err


@pytest.mark.parametrize(
    "error",
    [
        CheckoutTimeout("A triad is busy."),
        NoQuorum("A single server is busy.", probes=(SimpleNamespace(outcome="overloaded"),)),
        ProtocolError("The report cannot be read."),
        CheckoutDenied("The report is refused.", feature="", reason=""),
    ],
)
def test_the_command_borrows_without_a_usage_report_and_warns_of_the_version(pool, error, capsys):
    pool = pool()
    command = ["borrow", pool.feature, "--for", "1d", "--servers", pool.server.servername]
    with patch.object(Client, "usage", side_effect=error):
        assert cli.main([*command, "--timeout", str(WAIT_TIMEOUT_S)]) == 0
    assert pool.seats() == (1, 1)
    assert "with --version" in capsys.readouterr().err


def test_the_command_does_not_wait_twice_for_a_triad_without_quorum(pool):
    pool = pool()
    with patch.object(Client, "usage", side_effect=NoQuorum("One of three is up.")):
        assert cli.main(["borrow", pool.feature, "--for=1d", "--servers", pool.server.servername])
    assert pool.seats() == (0, 0)
