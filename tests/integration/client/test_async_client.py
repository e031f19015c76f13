"""Test the asynchronous client against a fake triad and against faulty servers.

Seat counts come from the servers, so they also reveal seats that the client has lost track of.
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

MAX_LOOP_ITERATIONS = 24  # more than a checkout on a new connection takes


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share three servers; each test must leave the pools empty."""
    with FakeTriad(
        features={"X": 5, "LONELY": 1, "MANY": 200}, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def count_seats(triad: FakeTriad) -> Iterator[Callable[[str], int]]:
    """Yield a function that counts a feature's seats in use plus its queued checkouts.

    After the test, every pool must become empty.
    """
    with Client(triad.servername) as client:

        def count_used_and_queued(feature: str) -> int:
            return next(
                pool.in_use + pool.queued for pool in client.usage() if pool.feature == feature
            )

        def is_unused(feature: str) -> bool:
            return count_used_and_queued(feature) == 0

        yield count_used_and_queued
        for feature in ("X", "LONELY", "MANY"):
            wait_until(partial(is_unused, feature), f"{feature} is unused")


async def async_wait_until(condition: Callable[[], bool], description: str) -> None:
    """Poll a condition without blocking the event loop."""
    await asyncio.to_thread(wait_until, condition, description)


def renewal_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "palclient-renewal"}


# --- basic use ------------------------------------------------------------------------------------


def test_acheckout_works_as_awaitable_context_manager_and_task(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def check_out_in_three_ways() -> None:
        """``async with``, ``await`` and a task must each yield a separate, working lease."""
        async with acheckout("X", servers=triad.servername) as entered_lease:
            awaited_lease = await acheckout("X", servers=triad.servername)
            task_lease = await asyncio.create_task(acheckout("X", servers=triad.servername))
            assert {type(lease) for lease in (entered_lease, awaited_lease, task_lease)} == {
                AsyncLease
            }
            assert await asyncio.to_thread(count_seats, "X") == 3

            # The lease exposes the details of its grant.
            assert entered_lease.feature == "X"
            assert entered_lease.version == "0"
            assert entered_lease.count == 1
            assert entered_lease.state == LeaseState.HELD
            assert len({entered_lease.id, awaited_lease.id, task_lease.id}) == 3
            assert entered_lease.valid
            assert 0 < entered_lease.expires_in() < 3600
            entered_lease.ensure_held()
            assert entered_lease.term >= 1
            assert str(entered_lease.master) in triad.servername

            # Each lease can be checked in, explicitly or by leaving a block.
            await awaited_lease.checkin()
            await awaited_lease.checkin()  # a second check-in is a no-op
            async with task_lease:
                pass
        for lease in (entered_lease, awaited_lease, task_lease):
            assert lease.state is LeaseState.RETURNED
            with pytest.raises(LeaseLost, match="returned"):
                lease.ensure_held()
        assert "returned" in repr(entered_lease)

    asyncio.run(check_out_in_three_ways())


def test_status_and_usage_match_sync_client(triad: FakeTriad) -> None:
    async def compare_with_sync_client() -> None:
        """Check that AsyncClient and Client report the same nodes and seat usage."""
        async with AsyncClient(triad.servername) as client:
            status = await client.status()
            usage = await client.usage()
            assert str(client.config.servername) == triad.servername
        with Client(triad.servername) as sync_client:
            assert {node.endpoint for node in status.nodes} == {
                node.endpoint for node in sync_client.status().nodes
            }
            assert usage == sync_client.usage()

    asyncio.run(compare_with_sync_client())


def test_default_client_and_its_leases_work_across_event_loops(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    """Each ``asyncio.run`` creates a new event loop. None may start another renewal thread."""

    async def check_out() -> AsyncLease:
        return await acheckout("X", servers=triad.servername)

    async def check_in(lease: AsyncLease) -> None:
        assert lease.valid
        await lease.checkin()

    leases = [asyncio.run(check_out()) for _ in range(3)]
    threads_before = renewal_threads()  # the threads of earlier tests may exit meanwhile
    assert count_seats("X") == 3

    for lease in leases:
        asyncio.run(check_in(lease))

    def check_out_repeatedly() -> None:
        for _ in range(5):
            asyncio.run(check_in(asyncio.run(check_out())))

    threads = [threading.Thread(target=check_out_repeatedly) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_TIMEOUT_S)
        assert not thread.is_alive()
    assert renewal_threads() <= threads_before


# --- cancellation ---------------------------------------------------------------------------------


async def run_and_cancel_after(
    iterations: int, coroutine: Coroutine[Any, Any, Any]
) -> AsyncLease | None:
    """Run a coroutine as a task, and cancel it after this many event loop iterations.

    Return its result if it finished first, or None if it was cancelled.
    """
    task = asyncio.create_task(coroutine)
    for _ in range(iterations):
        await yield_to_loop()
    task.cancel()
    try:
        lease: AsyncLease = await task
    except asyncio.CancelledError:
        return None
    return lease


def test_cancelled_checkout_leaks_no_seat(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    """Cancel after each possible number of loop iterations, on new and reused connections."""

    async def cancel_checkout_at_each_step() -> None:
        """Cancel checkouts after ever more loop iterations, and check that no seat stays in use."""
        leases = []
        async with AsyncClient(triad.servername) as client:
            for iterations in range(MAX_LOOP_ITERATIONS):
                async with AsyncClient(triad.servername) as new_client:
                    leases.append(
                        await run_and_cancel_after(iterations, new_client.checkout("MANY"))
                    )
                    leases.append(await run_and_cancel_after(iterations, client.checkout("MANY")))

            # Checkouts that finished before their cancellation returned a lease.
            for lease in leases:
                if lease is not None:
                    await lease.checkin()
            await async_wait_until(lambda: count_seats("MANY") == 0, "all seats are checked in")

    asyncio.run(cancel_checkout_at_each_step())


@pytest.fixture
def node() -> Iterator[NullLicenseServer]:
    """Yield a license server stub whose ``respond`` builds responses. Its socket is not used."""
    node = NullLicenseServer()
    yield node
    node._listener.close()
    node._selector.close()


class DelayedGrantServer:
    """A stub server behavior that tracks seats, and withholds grants until ``may_respond`` is set.

    A test can thus cancel a checkout before or after its response arrives.
    """

    def __init__(self, node: NullLicenseServer) -> None:
        self.node = node
        self.checked_out_ids: set[str] = set()
        self.may_respond = threading.Event()

    def serve(self, connection: faulty_servers.StubConnection) -> None:
        """Record checkouts (PUT) and check-ins (DELETE), delaying the response to checkouts."""
        while request := connection.read_request():
            method, target, _ = request.split(b" ", 2)
            checkout_id = target.rpartition(b"/")[2].decode()
            if method == b"PUT":
                self.checked_out_ids.add(checkout_id)
                self.may_respond.wait(WAIT_TIMEOUT_S)
            elif method == b"DELETE":
                self.checked_out_ids.discard(checkout_id)
            connection.send(self.node.respond(request))


@pytest.mark.parametrize("iterations_before_cancel", range(6))
def test_seat_granted_to_cancelled_checkout_is_checked_in(
    node: NullLicenseServer, iterations_before_cancel: int
) -> None:
    """Depending on the iteration count, the grant is unsent, in transit or already read."""
    master = DelayedGrantServer(node)

    async def cancel_checkout(client: AsyncClient) -> None:
        """Cancel a checkout just after the server grants it, and check that no seat leaks."""
        task = asyncio.create_task(client.checkout("X"))
        await async_wait_until(lambda: bool(master.checked_out_ids), "the seat is taken")
        master.may_respond.set()
        for _ in range(iterations_before_cancel):
            await yield_to_loop()
        task.cancel()
        [result] = await asyncio.gather(task, return_exceptions=True)
        if isinstance(result, AsyncLease):  # the checkout finished before the cancellation
            await result.checkin()
        await async_wait_until(lambda: not master.checked_out_ids, "the seat is returned")

    async def run_client() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            await cancel_checkout(client)

    with faulty_servers.StubServer(master.serve) as server:
        asyncio.run(run_client())


def test_cancelled_checkin_still_returns_seat(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    """The renewal thread retries a check-in that was not confirmed."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            for iterations in range(1, 8):
                lease = await client.checkout("X")
                await run_and_cancel_after(iterations, lease.checkin())
                assert lease.state is LeaseState.RETURNED
                await async_wait_until(lambda: count_seats("X") == 0, "the seat is checked in")

    asyncio.run(main())


def test_cancelled_checkout_leaves_queue(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def cancel_queued_checkout() -> None:
        """Cancel a checkout that waits for a seat, and check that it leaves the server's queue."""
        # The feature LONELY has one seat.
        async with AsyncClient(triad.servername) as client, client.checkout("LONELY"):
            with pytest.raises(SeatsTaken):
                await client.checkout("LONELY")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    # wait=None queues indefinitely.
                    await client.checkout("LONELY", wait=None)
            await async_wait_until(lambda: count_seats("LONELY") == 1, "only the holder remains")

    asyncio.run(cancel_queued_checkout())


# --- renewals and closing -------------------------------------------------------------------------


@pytest.mark.long
def test_lease_is_renewed_while_event_loop_is_blocked() -> None:
    async def main() -> None:
        async with AsyncClient(triad.servername) as client, client.checkout("X") as lease:
            confirmed_at = lease._record.confirmed_at
            ttl_s = lease.grant.ttl_s
            deadline = time.monotonic() + ttl_s * 1.5
            while time.monotonic() < deadline:  # block the event loop
                lease.ensure_held()
            assert lease._record.confirmed_at > confirmed_at

    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        asyncio.run(main())
        assert triad.usage()["features"][0]["in_use"] == 0


def test_garbage_collected_lease_warns_and_is_checked_in(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            assert lease.valid
            with pytest.warns(
                ResourceWarning, match=r"AsyncLease X x1 .* was dropped without checkin"
            ):
                del lease
            await async_wait_until(lambda: count_seats("X") == 0, "the seat is checked in")

    asyncio.run(main())


def test_aclose_checks_in_all_leases_and_aborts_queued_checkout(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def close_busy_client() -> None:
        """Close a client that holds seats and waits for another; none may remain on the server."""
        client = AsyncClient(triad.servername)
        leases = [await client.checkout("X") for _ in range(3)]
        # The feature LONELY has one seat. The count includes queued checkouts.
        last_seat = await client.checkout("LONELY")
        queued_checkout = asyncio.create_task(client.checkout("LONELY", wait=None))
        await async_wait_until(lambda: count_seats("LONELY") == 2, "the second checkout is queued")

        await client.aclose()
        with pytest.raises(ClientClosed):
            await queued_checkout

        assert {lease.state for lease in (*leases, last_seat)} == {LeaseState.RETURNED}
        assert await asyncio.to_thread(count_seats, "X") == 0
        assert await asyncio.to_thread(count_seats, "LONELY") == 0

        # A closed client rejects checkouts, and closing it again is harmless.
        with pytest.raises(ClientClosed, match="closed"):
            await client.checkout("X")
        await client.aclose()

    asyncio.run(close_busy_client())

    # Closing must not leak the event thread either.
    wait_until(
        lambda: "palclient-events" not in {thread.name for thread in threading.enumerate()},
        "no thread delivers events",
    )


def test_aclose_with_invalid_timeout_leaves_client_open(triad: FakeTriad) -> None:
    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            with pytest.raises(ConfigError, match="non-negative"):
                await client.aclose(timeout=-1)
            assert not client.is_closed
        assert lease.state is LeaseState.RETURNED

    asyncio.run(main())


@pytest.mark.long(each_python=True)
def test_aclose_does_not_make_pending_checkin_raise(node: NullLicenseServer) -> None:
    """Closing the client while ``checkin`` awaits a response must let that call return normally.

    An error from it would mask the exception that ended an ``async with`` block.
    """
    checkin_requests: list[bytes] = []

    def ignore_first_checkin(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if request.startswith(b"DELETE") or b"/v1/returns" in request:
                checkin_requests.append(request)
                if len(checkin_requests) == 1:
                    connection.wait_for_disconnect()
                    return
            connection.send(node.respond(request))

    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        lease = await client.checkout("X")
        checkin_task = asyncio.create_task(lease.checkin())
        await async_wait_until(lambda: bool(checkin_requests), "the check-in has arrived")
        await client.aclose()
        await checkin_task

    with faulty_servers.StubServer(ignore_first_checkin) as server:
        asyncio.run(main())


def make_behavior_ignoring_checkouts(node: NullLicenseServer) -> faulty_servers.Behavior:
    """Return a stub server behavior that responds to everything except checkouts (PUT)."""

    def serve(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if request.startswith(b"PUT"):
                connection.wait_for_disconnect()
                return
            connection.send(node.respond(request))

    return serve


def test_aclose_aborts_pending_checkout_and_sends_checkin(node: NullLicenseServer) -> None:
    async def main() -> None:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X", timeout=60))
        await async_wait_until(server.request_received.is_set, "the request has arrived")
        await client.aclose()
        with pytest.raises(ClientClosed):
            await task
        # The server may still grant the aborted checkout, so the client must check it in.
        assert any(request.startswith(b"DELETE") for request in server.requests), "no check-in"

    with faulty_servers.StubServer(make_behavior_ignoring_checkouts(node)) as server:
        asyncio.run(main())


def test_checkout_rejected_after_signal_shutdown_raises_client_closed() -> None:
    """The signal handler checks in the ID of a pending checkout, so the master then rejects it.

    That rejection must not surface as a protocol error.
    """
    master = StubMaster()
    may_respond = threading.Event()

    def reject_checkout_late(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            is_checkout = request.startswith(b"PUT")
            if is_checkout:
                may_respond.wait(WAIT_TIMEOUT_S)
            connection.send(master.id_returned_response if is_checkout else master.respond(request))

    async def close_session_during_checkout() -> None:
        """Shut down as the signal handler does; the pending checkout must raise ClientClosed."""
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X"))
        await async_wait_until(server.request_received.is_set, "the request has arrived")

        session = client._provider.open()
        run(session.close_flow(), session.transport)  # like the signal handler
        may_respond.set()
        with pytest.raises(ClientClosed):
            await task
        assert [request.split(b" ", 1)[0] for request in server.requests[:2]] == [b"PUT", b"DELETE"]

    with faulty_servers.StubServer(reject_checkout_late) as server:
        asyncio.run(close_session_during_checkout())


def test_checkout_aborted_after_close_sends_its_own_checkin(node: NullLicenseServer) -> None:
    """A checkout that is aborted after the close must check in any seat that it was granted.

    The close had no time for a check-in, and no renewal thread is left to retry it.
    """

    async def close_session_during_checkout() -> None:
        """Close the session while a checkout is pending, which must then raise ClientClosed."""
        client = AsyncClient(f"{server.port}@127.0.0.1")
        task = asyncio.create_task(client.checkout("X", timeout=60))
        await async_wait_until(server.request_received.is_set, "the request has arrived")

        session = client._provider.open()
        # Block the event loop while closing, so that the checkout is aborted only afterwards.
        run(session.close_flow(0), session.transport)
        with pytest.raises(ClientClosed):
            await task

    with faulty_servers.StubServer(make_behavior_ignoring_checkouts(node)) as server:
        asyncio.run(close_session_during_checkout())
    assert [request.split(b" ", 1)[0] for request in server.requests].count(b"DELETE") == 1


def test_aclose_aborts_checkout_on_another_event_loop(node: NullLicenseServer) -> None:
    """``aclose`` does not wait for other loops; their tasks send their own check-ins."""

    async def check_out() -> None:
        with pytest.raises(ClientClosed):
            await client.checkout("X", timeout=60)

    async def close_client() -> None:
        await async_wait_until(server.request_received.is_set, "the request has arrived")
        await client.aclose()

    with faulty_servers.StubServer(make_behavior_ignoring_checkouts(node)) as server:
        client = AsyncClient(f"{server.port}@127.0.0.1")
        checkout_thread = threading.Thread(target=asyncio.run, args=(check_out(),))
        checkout_thread.start()
        asyncio.run(close_client())
        checkout_thread.join(WAIT_TIMEOUT_S)
        assert not checkout_thread.is_alive()
        assert any(request.startswith(b"DELETE") for request in server.requests), "no check-in"


@pytest.mark.long(each_python=True)
def test_checkin_without_response_does_not_raise_and_is_retried_in_background(
    node: NullLicenseServer,
) -> None:
    checkin_returned = threading.Event()
    retry_received = threading.Event()

    def respond_only_to_retried_checkin(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if request.startswith(b"DELETE"):
                if not checkin_returned.is_set():
                    connection.wait_for_disconnect()
                    return
                retry_received.set()
            connection.send(node.respond(request))

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            lease = await client.checkout("X")
            await lease.checkin()
            assert lease.state is LeaseState.RETURNED
            checkin_returned.set()
            await async_wait_until(retry_received.is_set, "the renewal thread retries the check-in")

    with faulty_servers.StubServer(respond_only_to_retried_checkin) as server:
        asyncio.run(main())


def test_wait_lost_returns_false_on_timeout_and_true_on_checkin(triad: FakeTriad) -> None:
    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            lease = await client.checkout("X")
            assert not await lease.wait_lost(0.02)
            wait_task = asyncio.create_task(lease.wait_lost())
            await yield_to_loop()
            await lease.checkin()
            assert await asyncio.wait_for(wait_task, WAIT_TIMEOUT_S)
            # The finished waits must not leak their callbacks.
            assert not lease._session.pool.events.wake_callbacks

    asyncio.run(main())


FORK_PROGRAM = """
import asyncio, os, sys
from palclient import LeaseForked, LeaseState, acheckout

async def check_out():
    return await acheckout("X", servers=sys.argv[1])

async def run_child():
    assert lease.state is LeaseState.FOREIGN
    try:
        lease.ensure_held()
    except LeaseForked:
        pass
    else:
        raise AssertionError("ensure_held did not raise LeaseForked")
    await lease.checkin()  # no-op
    async with acheckout("X", servers=sys.argv[1]) as child_lease:
        assert child_lease.valid

async def main():
    global lease
    lease = await check_out()
    child_pid = os.fork()
    if not child_pid:
        return child_pid
    assert os.waitstatus_to_exitcode(os.waitpid(child_pid, 0)[1]) == 0
    lease.ensure_held()
    await lease.checkin()
    return child_pid

lease = None
if not asyncio.run(main()):
    asyncio.run(run_child())
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
def test_forked_child_does_not_own_inherited_lease_but_can_check_out(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    """The program asserts that an inherited lease is FOREIGN, and that its check-in is a no-op."""
    with PythonProcess(FORK_PROGRAM, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert count_seats("X") == 0


# --- events ---------------------------------------------------------------------------------------


def test_events_arrive_in_order_on_loop_even_if_listeners_raise(triad: FakeTriad) -> None:
    received: list[tuple[str, Event]] = []
    listener_thread_ids: set[int] = set()

    def make_failing_listener(scope: str) -> Callable[[Event], None]:
        def listener(event: Event) -> None:
            received.append((scope, event))
            listener_thread_ids.add(threading.get_ident())
            raise ZeroDivisionError

        return listener

    async def check_event_delivery() -> None:
        """Check that failing client and lease listeners get each event in order, on this thread."""
        async with AsyncClient(
            triad.servername, on_event=make_failing_listener("client")
        ) as client:
            for _ in range(3):
                async with client.checkout("X", on_event=make_failing_listener("lease")):
                    pass

        assert [type(event) for scope, event in received if scope == "lease"] == [
            Acquired,
            Returned,
        ] * 3
        client_events = [
            event
            for scope, event in received
            if scope == "client" and isinstance(event, Acquired | Returned)
        ]
        assert [type(event) for event in client_events] == [Acquired, Returned] * 3
        assert len({event.lease_id for event in client_events}) == 3
        assert listener_thread_ids == {threading.get_ident()}

    asyncio.run(check_event_delivery())


def test_client_wide_event_reaches_listener_of_several_leases_once(
    triad: FakeTriad,
) -> None:
    events: list[Event] = []

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            leases = [await client.checkout("X", on_event=events.append) for _ in range(3)]
            # Resumed concerns the whole client, not a single lease.
            leases[0]._session._report(Resumed(gap_s=3))
        assert [type(event) for event in events].count(Returned) == 3
        assert events.count(Resumed(gap_s=3)) == 1

    asyncio.run(main())


def test_listener_can_start_task_that_checks_out(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def check_out_from_listener() -> None:
        """Check that a listener can start a checkout on the same client without deadlock."""
        tasks: list[asyncio.Task[None]] = []

        async def check_out_other_feature() -> None:
            async with client.checkout("LONELY"):
                pass

        async with AsyncClient(triad.servername) as client:
            async with client.checkout(
                "X",
                on_event=lambda _: tasks.append(asyncio.ensure_future(check_out_other_feature())),
            ):
                await yield_to_loop()
                await asyncio.gather(*tasks)
            assert tasks

    asyncio.run(check_out_from_listener())
    assert count_seats("LONELY") == 0


# --- errors ---------------------------------------------------------------------------------------


def denies_unknown_feature(connection: faulty_servers.StubConnection) -> None:
    """Respond to every request with a well-formed ``feature-unknown`` error."""
    while connection.read_request():
        cluster = "00000000-0000-4000-8000-000000000000"
        identity = f'"node":"1@x","role":"primary","cluster":"{cluster}","term":1'
        problem = (
            '"type":"urn:palclient:problem:feature-unknown","title":"no","status":404,"code":-5,'
            '"detail":"no such feature"'
        )
        connection.send(
            build_response(b"404 Not Found", f"{{{identity},{problem}}}").replace(
                b"application/json", b"application/problem+json"
            )
        )


def public_error_fields(error: BaseException) -> tuple[object, ...]:
    """Return an error's type, code, retryability and distinct request attempts, for comparison."""
    assert isinstance(error, PalError), error
    probes = (
        {(probe.asked, probe.outcome, probe.answered) for probe in error.probes}
        if isinstance(error, TriadUnavailable)
        else set()
    )
    if len(probes) > 1:
        probes.discard(("checkout", "timed out", False))  # The deadline may end the last attempt.
    return type(error), error.code, error.retryable, sorted(probes)


FAULTY_BEHAVIORS = [
    faulty_servers.never_responds,
    faulty_servers.closes_without_response,
    faulty_servers.resets_connection,
    faulty_servers.sends_body_slowly,
    faulty_servers.sends_ssh_banner,
    faulty_servers.sends_html_page,
    faulty_servers.truncates_body,
    denies_unknown_feature,
]


def find_error_mismatches(servernames: list[str], timeout_s: float) -> list[str]:
    """Check out from each faulty server with AsyncClient and Client; list where the errors differ.

    ``servernames`` has one entry per item of ``FAULTY_BEHAVIORS``.
    """

    async def check_out_async(servername: str) -> None:
        async with AsyncClient(servername) as client:
            await client.checkout("X", timeout=timeout_s)

    def check_out_sync(servername: str) -> None:
        with Client(servername) as client:
            client.checkout("X", timeout=timeout_s)

    async def compare_client_errors() -> list[str]:
        """Run all async and sync checkouts concurrently, and list the errors that differ."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(servernames)))
        async_errors = asyncio.gather(*map(check_out_async, servernames), return_exceptions=True)
        sync_errors = asyncio.gather(
            *(asyncio.to_thread(check_out_sync, servername) for servername in servernames),
            return_exceptions=True,
        )

        mismatches = []
        for behavior, async_error, sync_error in zip(
            FAULTY_BEHAVIORS, await async_errors, await sync_errors, strict=True
        ):
            assert async_error is not None, behavior.__name__
            assert sync_error is not None, behavior.__name__
            if public_error_fields(async_error) != public_error_fields(sync_error):
                mismatches.append(
                    f"{behavior.__name__}: {public_error_fields(async_error)}"
                    f" and {public_error_fields(sync_error)}"
                )
        return mismatches

    return asyncio.run(compare_client_errors())


@pytest.mark.long(each_python=True)
def test_faulty_servers_cause_same_errors_as_in_sync_client() -> None:
    with ExitStack() as stack:
        servers = [
            stack.enter_context(faulty_servers.StubServer(behavior))
            for behavior in FAULTY_BEHAVIORS
        ]
        servernames = [f"{server.port}@127.0.0.1" for server in servers]
        # Retry with a longer timeout, because a server may respond late on a busy machine.
        if find_error_mismatches(servernames, timeout_s=0.4):
            assert not find_error_mismatches(servernames, timeout_s=5.0)


def test_zero_timeout_makes_single_attempt() -> None:
    async def main() -> None:
        with faulty_servers.closed_port() as port:
            async with AsyncClient(f"{port}@127.0.0.1") as client:
                with pytest.raises(NoServerReachable) as caught:
                    await client.checkout("X", timeout=0)
                assert len(caught.value.probes) == 1

    asyncio.run(main())


def test_invalid_arguments_raise_config_error() -> None:
    async def main() -> None:
        with faulty_servers.closed_port() as port:
            async with AsyncClient(f"{port}@127.0.0.1") as client:
                for arguments in ({"count": 0}, {"timeout": -1}, {"reacquire": "perhaps"}):
                    with pytest.raises(ConfigError):
                        await client.checkout("X", **arguments)
        with pytest.raises(ConfigError):
            AsyncClient(timeout=-1.0)

    asyncio.run(main())


def test_checkout_times_out_when_master_stops_responding(node: NullLicenseServer) -> None:
    def grant_only_first_checkout(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if request.startswith(b"PUT") and connection.server.requests.index(request) > 0:
                connection.wait_for_disconnect()
                return
            connection.send(node.respond(request))

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client, client.checkout("X"):
            with pytest.raises((CheckoutTimeout, NoServerReachable)):
                await client.checkout("X", timeout=0.3)

    with faulty_servers.StubServer(grant_only_first_checkout) as server:
        asyncio.run(main())


# --- failover -------------------------------------------------------------------------------------


@pytest.mark.long
def test_concurrent_checkouts_survive_failover(tmp_path: Path) -> None:
    """Callers see no error if their timeout exceeds the failover time by 2 s.

    Existing leases stay valid, and each seat is counted once.
    """

    async def kill_master_under_load(triad: FakeTriad) -> None:
        """Kill the master while 16 tasks check out; none may fail, lose a seat or leak one."""
        async with AsyncClient(triad.servername, timeout=10) as client:
            held_leases = [await client.checkout("X") for _ in range(5)]
            should_stop = False
            checkouts = 0

            async def check_out_repeatedly() -> None:
                nonlocal checkouts
                while not should_stop:
                    async with client.checkout("X") as lease:
                        lease.ensure_held()
                        checkouts += 1

            async with asyncio.TaskGroup() as group:
                for _ in range(16):
                    group.create_task(check_out_repeatedly())
                await async_wait_until(lambda: checkouts > 50, "checkouts succeed")

                await asyncio.to_thread(triad.primary.kill)
                await asyncio.to_thread(triad.wait_for_master, WAIT_TIMEOUT_S)
                checkouts_at_failover = checkouts
                await async_wait_until(
                    lambda: checkouts > checkouts_at_failover + 50,
                    "checkouts succeed at the new master",
                )
                should_stop = True

            assert all(lease.valid for lease in held_leases)
            assert sum(pool.in_use for pool in await client.usage()) == 5
            for lease in held_leases:
                await lease.checkin()
            assert sum(pool.in_use for pool in await client.usage()) == 0

    with FakeTriad(features={"X": 30}, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        asyncio.run(kill_master_under_load(triad))


# --- injected transports --------------------------------------------------------------------------


@pytest.mark.parametrize("inject_client", [False, True], ids=["transport", "client"])
def test_injected_transport_carries_checkout_renewal_and_checkin(
    node: NullLicenseServer, *, inject_client: bool
) -> None:
    """``transport`` also accepts an ``httpx.AsyncClient``, which ``aclose`` must leave open."""
    methods: list[str] = []

    async def forward_to_stub_server(request: httpx.Request) -> httpx.Response:
        """Record the request's method, and relay it to the stub server as raw HTTP."""
        methods.append(request.method)
        head = (
            f"{request.method} {request.url.raw_path.decode()} HTTP/1.1\r\nContent-Length:"
            f" {len(request.content)}\r\n\r\n".encode()
        )
        raw_response = node.respond(head + request.content)
        status, _, body = raw_response.partition(b"\r\n\r\n")
        return httpx.Response(
            int(status.split()[1]), headers={"Content-Type": "application/json"}, content=body
        )

    async def use_lease_over_mock_transport() -> None:
        """Check that checkouts (PUT), renewals (POST) and check-ins (DELETE) use the transport."""
        mock = httpx.MockTransport(forward_to_stub_server)
        http_client = httpx.AsyncClient(transport=mock)
        async with (
            http_client,
            AsyncClient(
                "27000@lic1.example", transport=http_client if inject_client else mock
            ) as client,
        ):
            async with client.checkout("X") as lease:
                assert lease.valid

            lease = await client.checkout("X")
            lease._session.leases.make_all_due(monotonic())  # force a renewal
            await async_wait_until(lambda: "POST" in methods, "the lease is renewed")
            lease.ensure_held()
            await client.aclose()
            assert not http_client.is_closed
        assert methods == ["PUT", "DELETE", "PUT", "POST", "DELETE"]

    asyncio.run(use_lease_over_mock_transport())


def test_checkout_and_acheckout_take_seats_from_same_pool(
    triad: FakeTriad, count_seats: Callable[[str], int]
) -> None:
    async def main() -> None:
        async with acheckout("X", servers=triad.servername):
            with checkout("X", servers=triad.servername):
                assert count_seats("X") == 2

    asyncio.run(main())


def test_use_without_asyncio_loop_suggests_blocking_client() -> None:
    """Under trio, directly or through anyio, coroutines run without an asyncio event loop."""

    async def check_out() -> None:
        async with AsyncClient("27000@127.0.0.1") as client, client.checkout("X"):
            pass

    with pytest.raises(PalError, match="running asyncio event loop") as caught:
        # Run the coroutine by hand, without an event loop.
        check_out().send(None)
    assert "the blocking Client" in caught.value.advice
