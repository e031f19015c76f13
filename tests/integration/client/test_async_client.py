"""Test the asynchronous client against three real servers and against faulty servers.

Includes cancellation at each turn of the event loop.

Seats are counted from outside, by what the servers say. Each test waits for what it wants to see,
with a deadline.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from fakeserver import FakeTriad
from palclient import (
    Acquired,
    AsyncClient,
    AsyncLease,
    CheckoutTimeout,
    Client,
    ClientClosed,
    ConfigError,
    LeaseLost,
    LeaseState,
    NoServerReachable,
    PalError,
    Returned,
    SeatsTaken,
    TriadUnavailable,
    acheckout,
    checkout,
)
from palclient.events import Event, Resumed
from palclient.platforms.clock import monotonic
from palclient.runtime.blocking_runner import run
from tests.support.event_loops import yield_to_loop
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import NullLicenseServer, build_response
from tests.support.stubs.scripted_nodes import StubMaster

pytestmark = pytest.mark.real

TURNS = 24  # more turns of the loop than a checkout on a new connection takes


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share three servers; each test must leave the pools empty."""
    with FakeTriad(
        features={"X": 5, "LONELY": 1, "MANY": 200}, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def seats(triad: FakeTriad) -> Iterator[Callable[[str], int]]:
    """Return the seats in use as reported by the master; check at the end that there are none."""
    with Client(triad.servername) as client:

        def in_use(feature: str) -> int:
            return next(
                pool.in_use + pool.queued for pool in client.usage() if pool.feature == feature
            )

        def is_unused(feature: str) -> bool:
            return in_use(feature) == 0

        yield in_use
        for feature in ("X", "LONELY", "MANY"):
            wait_until(partial(is_unused, feature), f"{feature} is unused")


async def until(condition: Callable[[], bool], what: str) -> None:
    """Poll a condition without blocking the event loop."""
    await asyncio.to_thread(wait_until, condition, what)


def renewal_threads() -> set[threading.Thread]:
    """Return the renewal threads."""
    return {thread for thread in threading.enumerate() if thread.name == "palclient-renewal"}


# ----------------------------------------------------------------------------------- how it is used


def test_a_checkout_can_be_awaited_entered_or_made_a_task(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """API: ``async with acheckout("X") as lease``, and ``lease = await acheckout("X")``."""

    async def main() -> None:
        async with acheckout("X", servers=triad.servername) as entered:
            awaited = await acheckout("X", servers=triad.servername)
            task = await asyncio.create_task(acheckout("X", servers=triad.servername))
            assert {type(lease) for lease in (entered, awaited, task)} == {AsyncLease}
            assert await asyncio.to_thread(seats, "X") == 3
            assert entered.feature == "X"
            assert entered.version == "0"
            assert entered.count == 1
            assert entered.state == LeaseState.HELD
            assert len({entered.id, awaited.id, task.id}) == 3
            assert entered.valid
            assert 0 < entered.expires_in() < 3600
            entered.ensure_held()
            assert entered.term >= 1
            assert str(entered.master) in triad.servername
            await awaited.checkin()
            await awaited.checkin()  # a second return is a no-op
            async with task:
                pass
        for lease in (entered, awaited, task):
            assert lease.state is LeaseState.RETURNED
            with pytest.raises(LeaseLost, match="returned"):
                lease.ensure_held()
        assert "returned" in repr(entered)

    asyncio.run(main())


def test_status_usage_and_config_equal_those_of_the_synchronous_client(triad: FakeTriad) -> None:
    """API: the same names as in the synchronous client, awaited."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            status, usage = await client.status(), await client.usage()
            assert str(client.config.servername) == triad.servername
        with Client(triad.servername) as other:
            assert {node.endpoint for node in status.nodes} == {
                node.endpoint for node in other.status().nodes
            }
            assert usage == other.usage()

    asyncio.run(main())


def test_event_loops_share_the_default_client_and_leases_outlive_them(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """Event loops in sequence and in threads share the process-wide default client."""

    async def take() -> AsyncLease:
        return await acheckout("X", servers=triad.servername)

    async def give(lease: AsyncLease) -> None:
        assert lease.valid
        await lease.checkin()

    leases = [asyncio.run(take()) for _ in range(3)]
    before = renewal_threads()  # the threads of earlier tests may end meanwhile
    assert seats("X") == 3
    for lease in leases:
        asyncio.run(give(lease))

    def in_a_thread() -> None:
        for _ in range(5):
            asyncio.run(give(asyncio.run(take())))

    threads = [threading.Thread(target=in_a_thread) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_TIMEOUT_S)
        assert not thread.is_alive()
    assert renewal_threads() <= before


# --------------------------------------------------------------------------------------- cancelling


async def cancelled_after(turns: int, coroutine: Coroutine[Any, Any, Any]) -> AsyncLease | None:
    """Start the task, run this many turns of the loop and cancel it.

    Returns the lease if the checkout finished earlier.
    """
    task = asyncio.create_task(coroutine)
    for _ in range(turns):
        await yield_to_loop()
    task.cancel()
    try:
        lease: AsyncLease = await task
    except asyncio.CancelledError:
        return None
    return lease


def test_a_cancelled_checkout_leaves_no_seat_taken(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """Cancelling a task during a checkout leaves no seat taken.

    Holds for new and reused connections and for every turn of the loop.
    """

    async def main() -> None:
        outcomes = []
        async with AsyncClient(triad.servername) as client:
            for turns in range(TURNS):
                async with AsyncClient(triad.servername) as fresh:
                    outcomes.append(await cancelled_after(turns, fresh.checkout("MANY")))
                    outcomes.append(await cancelled_after(turns, client.checkout("MANY")))
            for lease in outcomes:
                if lease is not None:
                    await lease.checkin()
            await until(lambda: seats("MANY") == 0, "all were given up")

    asyncio.run(main())


@pytest.fixture
def node() -> Iterator[NullLicenseServer]:
    """Generate the replies of a node; its own port is not used."""
    node = NullLicenseServer()
    yield node
    node._listener.close()
    node._selector.close()


class Slow:
    """A node that delays each checkout reply until released, and counts seats.

    A test can thus cancel before or after the grant.
    """

    def __init__(self, node: NullLicenseServer) -> None:
        self.node = node
        self.held: set[str] = set()
        self.let_go = threading.Event()

    def behave(self, visit: faulty_servers.StubConnection) -> None:
        """Serve a connection."""
        while request := visit.read_request():
            method, target, _ = request.split(b" ", 2)
            checkout_id = target.rpartition(b"/")[2].decode()
            if method == b"PUT":
                self.held.add(checkout_id)
                self.let_go.wait(WAIT_TIMEOUT_S)
            elif method == b"DELETE":
                self.held.discard(checkout_id)
            visit.send(self.node.respond(request))


@pytest.mark.parametrize("turns_after_the_answer", range(6))
def test_a_grant_received_after_cancellation_is_returned(
    node: NullLicenseServer, turns_after_the_answer: int
) -> None:
    """Cancel while the granted reply is unsent, in transit, received, read or returned."""
    slow = Slow(node)

    async def main(client: AsyncClient) -> None:
        task = asyncio.create_task(client.checkout("X"))
        await until(lambda: bool(slow.held), "the seat is taken")
        slow.let_go.set()
        for _ in range(turns_after_the_answer):
            await yield_to_loop()
        task.cancel()
        [ended] = await asyncio.gather(task, return_exceptions=True)
        if isinstance(ended, AsyncLease):  # the checkout finished before the cancellation
            await ended.checkin()
        await until(lambda: not slow.held, "the seat is returned")

    async def with_client() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            await main(client)

    with faulty_servers.StubServer(slow.behave) as server:
        asyncio.run(with_client())


def test_a_cancelled_checkin_still_returns_the_seat(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """The renewal thread repeats a return whose reply was lost."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            for turns in range(1, 8):
                lease = await client.checkout("X")
                await cancelled_after(turns, lease.checkin())
                assert lease.state is LeaseState.RETURNED
                await until(lambda: seats("X") == 0, "it came back")

    asyncio.run(main())


def test_a_cancelled_queued_checkout_leaves_the_queue(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """Waiting is cancellable."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client, client.checkout("LONELY"):
            with pytest.raises(SeatsTaken):
                await client.checkout("LONELY")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await client.checkout("LONELY", wait=None)
            await until(lambda: seats("LONELY") == 1, "nobody stands in line")

    asyncio.run(main())


# ----------------------------------------------------------------------------------------- renewals


@pytest.mark.long
def test_a_blocked_event_loop_keeps_the_lease() -> None:
    """The renewal thread renews leases while the event loop is blocked."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client, client.checkout("X") as lease:
            confirmed_at, ttl_s = lease._record.confirmed_at, lease.grant.ttl_s
            until_s = time.monotonic() + ttl_s * 1.5
            while time.monotonic() < until_s:  # block the event loop
                lease.ensure_held()
            assert lease._record.confirmed_at > confirmed_at

    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        asyncio.run(main())
        assert triad.usage()["features"][0]["in_use"] == 0


def test_a_garbage_collected_lease_is_returned_with_a_warning(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """API: a lease dropped without checkin is returned with a ResourceWarning."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            assert lease.valid
            with pytest.warns(
                ResourceWarning, match=r"AsyncLease X x1 .* was dropped without checkin"
            ):
                del lease
            await until(lambda: seats("X") == 0, "it is returned")

    asyncio.run(main())


def test_closing_returns_all_seats_and_ends_pending_calls(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """API: ``aclose`` returns all leases; afterwards ClientClosed."""

    async def main() -> None:
        client = AsyncClient(triad.servername)
        leases = [await client.checkout("X") for _ in range(3)]
        lonely = await client.checkout("LONELY")
        waiting = asyncio.create_task(client.checkout("LONELY", wait=None))
        await until(lambda: seats("LONELY") == 2, "the second stands in line")
        await client.aclose()
        with pytest.raises(ClientClosed):
            await waiting
        assert {lease.state for lease in (*leases, lonely)} == {LeaseState.RETURNED}
        assert await asyncio.to_thread(seats, "X") == 0
        assert await asyncio.to_thread(seats, "LONELY") == 0
        with pytest.raises(ClientClosed, match="closed"):
            await client.checkout("X")
        await client.aclose()

    asyncio.run(main())
    wait_until(
        lambda: "palclient-events" not in {thread.name for thread in threading.enumerate()},
        "no thread delivers events",
    )


def test_closing_with_an_invalid_timeout_changes_nothing(triad: FakeTriad) -> None:
    """API: ConfigError comes before any effect, so the seats can still be returned."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            with pytest.raises(ConfigError, match="non-negative"):
                await client.aclose(timeout=-1)
            assert not client.is_closed
        assert lease.state is LeaseState.RETURNED

    asyncio.run(main())


def test_closing_does_not_fail_a_return_under_way(node: NullLicenseServer) -> None:
    """API: ``checkin`` raises nothing, so it does not hide the error of a block that ends."""
    returns: list[bytes] = []

    def withholds_first_return(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if request.startswith(b"DELETE") or b"/v1/returns" in request:
                returns.append(request)
                if len(returns) == 1:
                    visit.wait_for_disconnect()
                    return
            visit.send(node.respond(request))

    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        lease = await client.checkout("X")
        returning = asyncio.create_task(lease.checkin())
        await until(lambda: bool(returns), "the return has arrived")
        await client.aclose()
        await returning

    with faulty_servers.StubServer(withholds_first_return) as server:
        asyncio.run(main())


def withholding(node: NullLicenseServer) -> faulty_servers.Behavior:
    """Leave checkouts without a reply and answer all other requests."""

    def withholds(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if request.startswith(b"PUT"):
                visit.wait_for_disconnect()
                return
            visit.send(node.respond(request))

    return withholds


def test_closing_does_not_wait_for_a_missing_reply(node: NullLicenseServer) -> None:
    """API: ``aclose`` takes at most 2 s and ends a pending checkout without a timeout."""

    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X", timeout=60))
        await until(server.request_received.is_set, "the request has arrived")
        await client.aclose()
        with pytest.raises(ClientClosed):
            await task
        assert any(request.startswith(b"DELETE") for request in server.requests), "it was given up"

    with faulty_servers.StubServer(withholding(node)) as server:
        asyncio.run(main())


def test_a_signal_that_closes_the_client_gives_up_pending_checkouts() -> None:
    """API: install_signal_handlers; a refused checkout id is no protocol error.

    The master refuses the id because the client has already given it up.
    """
    master, gate = StubMaster(), threading.Event()

    def answers_late(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            is_late = request.startswith(b"PUT")
            if is_late:
                gate.wait(WAIT_TIMEOUT_S)
            visit.send(master.id_returned_response if is_late else master.respond(request))

    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X"))
        await until(server.request_received.is_set, "the request has arrived")
        session = client._provider.open()
        run(session.close_flow(), session.transport)  # like the signal handler
        gate.set()
        with pytest.raises(ClientClosed):
            await task
        assert [request.split(b" ", 1)[0] for request in server.requests[:2]] == [b"PUT", b"DELETE"]

    with faulty_servers.StubServer(answers_late) as server:
        asyncio.run(main())


def test_a_checkout_that_is_stopped_after_the_close_returns_its_own_seat() -> None:
    """Exactly once: the renewal thread has ended, and the close got no reply to its return."""
    master, is_closed = StubMaster(), threading.Event()
    late_returns: list[bytes] = []

    def answers_after_the_close(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if not is_closed.is_set():
                visit.wait_for_disconnect()
                return
            late_returns.append(request)
            visit.send(master.respond(request))

    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X", timeout=60))
        await until(server.request_received.is_set, "the request has arrived")
        session = client._provider.open()
        # Blocks this loop, so that the checkout is stopped only afterwards.
        run(session.close_flow(0.2), session.transport)
        is_closed.set()
        with pytest.raises(ClientClosed):
            await task

    with faulty_servers.StubServer(answers_after_the_close) as server:
        asyncio.run(main())
    assert [request.split(b" ", 1)[0] for request in late_returns] == [b"DELETE"]


def test_closing_on_one_loop_ends_checkouts_on_another(node: NullLicenseServer) -> None:
    """Closing a client does not wait for other loops; their tasks return their own seats."""

    async def asks() -> None:
        with pytest.raises(ClientClosed):
            await client.checkout("X", timeout=60)

    async def closes() -> None:
        await until(server.request_received.is_set, "the request has arrived")
        await client.aclose()

    with faulty_servers.StubServer(withholding(node)) as server:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        other = threading.Thread(target=asyncio.run, args=(asks(),))
        other.start()
        asyncio.run(closes())
        other.join(WAIT_TIMEOUT_S)
        assert not other.is_alive()
        assert any(request.startswith(b"DELETE") for request in server.requests), "it was given up"


def test_checkin_gives_up_without_a_reply(node: NullLicenseServer) -> None:
    """API: ``checkin()`` returns within 2 s; the renewal thread repeats the request.

    This server accepts returns and does not reply.
    """
    gave_up, confirmed = threading.Event(), threading.Event()

    def never_replies(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if request.startswith(b"DELETE"):
                if not gave_up.is_set():
                    visit.wait_for_disconnect()
                    return
                confirmed.set()
            visit.send(node.respond(request))

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            lease = await client.checkout("X")
            await lease.checkin()
            assert lease.state is LeaseState.RETURNED
            gave_up.set()
            await until(confirmed.is_set, "the renewal thread repeats the return")

    with faulty_servers.StubServer(never_replies) as server:
        asyncio.run(main())


def test_wait_lost_wakes_at_the_loss_and_at_its_timeout(triad: FakeTriad) -> None:
    """API: ``wait_lost(timeout)`` returns whether the seats are lost."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            assert not await lease.wait_lost(0.02)
            lost = asyncio.create_task(lease.wait_lost())
            await yield_to_loop()
            await lease.checkin()
            assert await asyncio.wait_for(lost, WAIT_TIMEOUT_S)
            assert not lease._session.pool.events.wake_callbacks

    asyncio.run(main())


FORKS = """
import asyncio, os, sys
from palclient import LeaseForked, LeaseState, acheckout

async def take():
    return await acheckout("X", servers=sys.argv[1])

async def in_the_child():
    assert lease.state is LeaseState.FOREIGN
    try:
        lease.ensure_held()
    except LeaseForked:
        pass
    await lease.checkin()  # no-op
    async with acheckout("X", servers=sys.argv[1]) as own:
        assert own.valid

async def main():
    global lease
    lease = await take()
    child = os.fork()
    if not child:
        return child
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    lease.ensure_held()
    await lease.checkin()
    return child

lease = None
if not asyncio.run(main()):
    asyncio.run(in_the_child())
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
def test_a_forked_child_owns_no_lease_and_can_check_out(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """After ``fork``, inherited leases are FOREIGN and returning them is a no-op.

    The child can check out its own seats. Parent and child do not affect each other.
    """
    with PythonProcess(FORKS, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert seats("X") == 0


# ------------------------------------------------------------------------------------------- events


def test_events_are_delivered_on_the_loop_in_order(triad: FakeTriad) -> None:
    """API: an AsyncClient delivers events on its loop; a callback that raises does no harm."""
    received: list[tuple[str, Event]] = []
    threads: set[int] = set()

    def listen(to: str) -> Callable[[Event], None]:
        def listener(event: Event) -> None:
            received.append((to, event))
            threads.add(threading.get_ident())
            raise ZeroDivisionError

        return listener

    async def main() -> None:
        async with AsyncClient(triad.servername, on_event=listen("client")) as client:
            for _ in range(3):
                async with client.checkout("X", on_event=listen("lease")):
                    pass
        assert [type(event) for to, event in received if to == "lease"] == [Acquired, Returned] * 3
        leases = [
            event
            for to, event in received
            if to == "client" and isinstance(event, Acquired | Returned)
        ]
        assert [type(event) for event in leases] == [Acquired, Returned] * 3
        assert len({event.lease_id for event in leases}) == 3
        assert threads == {threading.get_ident()}

    asyncio.run(main())


def test_an_event_without_a_lease_is_delivered_once_per_callback(
    triad: FakeTriad,
) -> None:
    """API, Events: one change of master is one event."""
    heard: list[Event] = []

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            leases = [await client.checkout("X", on_event=heard.append) for _ in range(3)]
            leases[0]._session._report(Resumed(gap_s=3))
        assert [type(event) for event in heard].count(Returned) == 3
        assert heard.count(Resumed(gap_s=3)) == 1

    asyncio.run(main())


def test_a_callback_may_start_a_task_that_calls_the_api(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """API: a callback may call the API."""

    async def main() -> None:
        tasks: list[asyncio.Task[None]] = []

        async def another() -> None:
            async with client.checkout("LONELY"):
                pass

        async with AsyncClient(triad.servername) as client:
            async with client.checkout(
                "X", on_event=lambda _: tasks.append(asyncio.ensure_future(another()))
            ):
                await yield_to_loop()
                await asyncio.gather(*tasks)
            assert tasks

    asyncio.run(main())
    assert seats("LONELY") == 0


# ------------------------------------------------------------------------------------------- errors


def denies(visit: faulty_servers.StubConnection) -> None:
    """Send a valid problem of the protocol."""
    while visit.read_request():
        cluster = "00000000-0000-4000-8000-000000000000"
        about = f'"node":"1@x","role":"primary","cluster":"{cluster}","term":1'
        problem = (
            '"type":"urn:palclient:problem:feature-unknown","title":"no","status":404,"code":-5,'
            '"detail":"no such feature"'
        )
        visit.send(
            build_response(b"404 Not Found", f"{{{about},{problem}}}").replace(
                b"application/json", b"application/problem+json"
            )
        )


def visible_parts(error: BaseException) -> tuple[object, ...]:
    """Return the attributes of an error that a program can read."""
    assert isinstance(error, PalError), error
    probes = (
        {(probe.asked, probe.outcome, probe.answered) for probe in error.probes}
        if isinstance(error, TriadUnavailable)
        else set()
    )
    return type(error), error.code, error.retryable, sorted(probes)


MISBEHAVING = [
    faulty_servers.never_responds,
    faulty_servers.closes_without_response,
    faulty_servers.resets_connection,
    faulty_servers.sends_body_slowly,
    faulty_servers.sends_ssh_banner,
    faulty_servers.sends_html_page,
    faulty_servers.truncates_body,
    denies,
]


def differing(names: list[str], timeout_s: float) -> list[str]:
    """Return the servers for which loop and thread raise different errors."""

    async def awaited(name: str) -> None:
        async with AsyncClient(name) as client:
            await client.checkout("X", timeout=timeout_s)

    def threaded(name: str) -> None:
        with Client(name) as client:
            client.checkout("X", timeout=timeout_s)

    async def main() -> list[str]:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(names)))
        ours = asyncio.gather(*map(awaited, names), return_exceptions=True)
        theirs = asyncio.gather(
            *(asyncio.to_thread(threaded, name) for name in names), return_exceptions=True
        )
        found = []
        for behave, our, their in zip(MISBEHAVING, await ours, await theirs, strict=True):
            assert our is not None, behave.__name__
            assert their is not None, behave.__name__
            if visible_parts(our) != visible_parts(their):
                found.append(f"{behave.__name__}: {visible_parts(our)} and {visible_parts(their)}")
        return found

    return asyncio.run(main())


def test_errors_equal_those_of_the_synchronous_client() -> None:
    """Each call raises the documented error before its deadline and fills ``.probes``."""
    with ExitStack() as stack:
        servers = [stack.enter_context(faulty_servers.StubServer(behave)) for behave in MISBEHAVING]
        names = [f"{server.port}@127.0.0.1" for server in servers]
        # On a busy machine, a faulty server may reply late.
        assert not differing(names, 0.4) or not differing(names, 5.0)


def test_timeout_0_tries_each_node_once_and_invalid_arguments_none() -> None:
    """API: timeout, count, reacquire."""

    async def main() -> None:
        with faulty_servers.closed_port() as port:
            async with AsyncClient(f"{port}@127.0.0.1") as client:
                with pytest.raises(NoServerReachable) as caught:
                    await client.checkout("X", timeout=0)
                assert len(caught.value.probes) == 1
                for arguments in ({"count": 0}, {"timeout": -1}, {"reacquire": "perhaps"}):
                    with pytest.raises(ConfigError):
                        await client.checkout("X", **arguments)  # invalid on purpose
        with pytest.raises(ConfigError):
            AsyncClient(timeout=-1.0)

    asyncio.run(main())


def test_a_silent_master_raises_a_timeout_error(node: NullLicenseServer) -> None:
    """API: CheckoutTimeout is a TimeoutError; the deadline also holds on the event loop."""

    def stops_replying(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if request.startswith(b"PUT") and visit.server.requests.index(request) > 0:
                visit.wait_for_disconnect()
                return
            visit.send(node.respond(request))

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client, client.checkout("X"):
            with pytest.raises((CheckoutTimeout, NoServerReachable)):
                await client.checkout("X", timeout=0.3)

    with faulty_servers.StubServer(stops_replying) as server:
        asyncio.run(main())


# ----------------------------------------------------------------------------------------- failover


@pytest.mark.long
def test_checkouts_under_load_survive_a_failover(tmp_path: Path) -> None:
    """API: callers see no error during a failover if the timeout is at least E + 2 s.

    Leases are kept, and each seat is counted once.
    """

    async def main(triad: FakeTriad) -> None:
        async with AsyncClient(triad.servername, timeout=10) as client:
            kept = [await client.checkout("X") for _ in range(5)]
            is_over = False
            rounds = 0

            async def worker() -> None:
                nonlocal rounds
                while not is_over:
                    async with client.checkout("X") as lease:
                        lease.ensure_held()
                        rounds += 1

            async with asyncio.TaskGroup() as group:
                for _ in range(16):
                    group.create_task(worker())
                await until(lambda: rounds > 50, "checkouts succeed")
                await asyncio.to_thread(triad.primary.kill)
                await asyncio.to_thread(triad.wait_for_master, WAIT_TIMEOUT_S)
                after = rounds
                await until(lambda: rounds > after + 50, "checkouts succeed at the new master")
                is_over = True
            assert all(lease.valid for lease in kept)
            assert sum(pool.in_use for pool in await client.usage()) == 5
            for lease in kept:
                await lease.checkin()
            assert sum(pool.in_use for pool in await client.usage()) == 0

    with FakeTriad(features={"X": 30}, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        asyncio.run(main(triad))


# ----------------------------------------------------------------------------------------- injected


@pytest.mark.parametrize("is_client", [False, True], ids=["transport", "client"])
def test_an_injected_transport_serves_checkout_renewal_and_return(
    node: NullLicenseServer, *, is_client: bool
) -> None:
    """API: ``transport`` is an ``httpx.AsyncBaseTransport`` or ``httpx.AsyncClient``.

    An injected client is left open.
    """
    seen: list[str] = []

    async def handler(request: httpx.Request) -> httpx.Response:
        seen.append(request.method)
        head = (
            f"{request.method} {request.url.raw_path.decode()} HTTP/1.1\r\nContent-Length:"
            f" {len(request.content)}\r\n\r\n".encode()
        )
        answer = node.respond(head + request.content)
        status, _, body = answer.partition(b"\r\n\r\n")
        return httpx.Response(
            int(status.split()[1]), headers={"Content-Type": "application/json"}, content=body
        )

    async def main() -> None:
        mock = httpx.MockTransport(handler)
        owners = httpx.AsyncClient(transport=mock)
        async with (
            owners,
            AsyncClient("27000@lic1.example", transport=owners if is_client else mock) as client,
        ):
            async with client.checkout("X") as lease:
                assert lease.valid
            lease = await client.checkout("X")
            lease._session.leases.make_all_due(monotonic())  # renew at once, on this loop
            await until(lambda: "POST" in seen, "it is renewed")
            lease.ensure_held()
            await client.aclose()
            assert not owners.is_closed
        assert seen == ["PUT", "DELETE", "PUT", "POST", "DELETE"]

    asyncio.run(main())


def test_synchronous_and_asynchronous_clients_see_the_same_pool(
    triad: FakeTriad, seats: Callable[[str], int]
) -> None:
    """The default clients for threads and for asyncio use the same servers."""

    async def main() -> None:
        async with acheckout("X", servers=triad.servername):
            with checkout("X", servers=triad.servername):
                assert seats("X") == 2

    asyncio.run(main())


def test_without_asyncio_the_error_says_what_to_use() -> None:
    """Under trio, also through anyio, coroutines run without an event loop of asyncio."""

    async def check_out() -> None:
        async with AsyncClient("27000@127.0.0.1") as client, client.checkout("X"):
            pass

    with pytest.raises(PalError, match="running asyncio event loop") as caught:
        check_out().send(None)
    assert "the blocking Client" in caught.value.advice
