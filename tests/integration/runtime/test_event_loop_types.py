"""Test the asynchronous client on several kinds of event loop.

These are asyncio's own, uvloop's, one that cannot watch descriptors, and Qt's.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from palclient import AsyncClient, AsyncLease, LeaseState
from palclient.core.flow import FailureKind, RequestFailure
from palclient.runtime.asyncio_runner import run
from palclient.transport.default import DefaultTransport
from tests.support.event_loops import (
    LOOP_FACTORIES,
    LoopFactory,
    ProactorLikeLoop,
    run_on_loop,
    yield_to_loop,
)
from tests.support.processes.children import (
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.stubs.thread_limit import failing_thread_start
from tests.support.transport.async_calls import (
    SHORT_TIMEOUT_S,
    count_open_connections,
    count_watched_descriptors,
    make_request,
    single_request_flow,
)

pytestmark = pytest.mark.real

MAX_LOOP_ITERATIONS = 16  # more than a checkout on a new connection takes


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Start three servers in this process."""
    with FakeTriad(
        features={"X": 200}, in_process=True, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def seats_in_use(triad: FakeTriad) -> int:
    """Return the seats in use as reported by the master."""
    [pool] = triad.usage()["features"]
    return int(pool["in_use"])


def request_threads() -> set[threading.Thread]:
    """Return the live threads that send palclient's requests."""
    return {thread for thread in threading.enumerate() if thread.name == "palclient-call"}


@pytest.mark.parametrize("loop_factory", LOOP_FACTORIES)
def test_async_client_api_works_on_every_loop_type(
    loop_factory: LoopFactory, triad: FakeTriad
) -> None:
    """A smoke test of ``AsyncClient``. Closing it must release all seats and worker threads."""

    async def main() -> None:
        """Check out 20 seats concurrently, query usage and status, and check one seat in."""
        async with AsyncClient(triad.servername) as client:
            leases = await asyncio.gather(*(client.checkout("X") for _ in range(20)))
            assert {lease.state for lease in leases} == {LeaseState.HELD}
            assert [pool.in_use for pool in await client.usage()] == [20]
            assert len((await client.status()).nodes) == 3

            # ``wait_lost`` times out while the seat is held, and returns True after the check-in.
            assert not await leases[0].wait_lost(0.02)
            wait_lost_task = asyncio.create_task(leases[0].wait_lost())
            await yield_to_loop()
            await leases[0].checkin()
            assert await asyncio.wait_for(wait_lost_task, WAIT_TIMEOUT_S)

    # A client of an earlier test may still have workers.
    existing_threads = request_threads()
    run_on_loop(loop_factory, main())
    assert seats_in_use(triad) == 0
    wait_until(lambda: request_threads() <= existing_threads, "the workers exit")


@pytest.mark.parametrize("loop_factory", LOOP_FACTORIES)
def test_cancelled_checkout_leaks_no_seat_or_descriptor(
    loop_factory: LoopFactory, triad: FakeTriad
) -> None:
    """Cancel after each number of loop iterations, on both new and reused connections."""

    async def cancel_checkout_after(iterations: int, client: AsyncClient) -> None:
        task = asyncio.create_task(client.checkout("X"))
        for _ in range(iterations):
            await yield_to_loop()
        task.cancel()
        [result] = await asyncio.gather(task, return_exceptions=True)
        if isinstance(result, AsyncLease):  # the checkout finished before the cancellation
            await result.checkin()

    async def main() -> None:
        """Cancel checkouts at successive points, and check that no descriptor or seat leaks."""
        loop = asyncio.get_running_loop()
        initial_count = (
            count_watched_descriptors(loop) if isinstance(loop, asyncio.SelectorEventLoop) else 0
        )
        async with AsyncClient(triad.servername) as reused_client:
            for iterations in range(MAX_LOOP_ITERATIONS):
                async with AsyncClient(triad.servername) as new_client:
                    await cancel_checkout_after(iterations, new_client)
                    await cancel_checkout_after(iterations, reused_client)
            if isinstance(loop, asyncio.SelectorEventLoop):
                assert count_watched_descriptors(loop) == initial_count
            await asyncio.to_thread(
                wait_until, lambda: seats_in_use(triad) == 0, "all seats are released"
            )

    run_on_loop(loop_factory, main())


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("loop_factory", LOOP_FACTORIES)
def test_blocked_loop_does_not_delay_renewals(loop_factory: LoopFactory) -> None:
    """A separate thread renews leases."""
    master = StubMaster(ttl_s=b"0.6")

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client, client.checkout("X") as lease:
            # This synchronous wait blocks the event loop.
            wait_until(lambda: client.counters.renewals >= 3, "three renewals")
            lease.ensure_held()

    with faulty_servers.StubServer(master) as server:
        run_on_loop(loop_factory, main())


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("loop_factory", LOOP_FACTORIES)
def test_refusal_timeout_and_cancellation_work_on_every_loop_type(
    loop_factory: LoopFactory, caplog: pytest.LogCaptureFixture
) -> None:

    async def main() -> None:
        """Check that refused, timed-out and cancelled requests fail correctly and disconnect."""
        transport = DefaultTransport()
        with (
            faulty_servers.closed_port() as port,
            faulty_servers.StubServer(faulty_servers.sends_body_slowly) as server,
        ):
            refused = await run(single_request_flow(make_request(port)), transport)
            timed_out = await run(
                single_request_flow(make_request(server.port, response_timeout_s=SHORT_TIMEOUT_S)),
                transport,
            )
            assert isinstance(refused, RequestFailure)
            assert isinstance(timed_out, RequestFailure)
            assert refused.kind == FailureKind.REFUSED
            assert refused.sent is False
            assert timed_out.kind == FailureKind.TIMED_OUT
            assert timed_out.sent is True
            assert "bytes received" in timed_out.detail

        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            request_task = asyncio.create_task(
                run(single_request_flow(make_request(server.port)), transport)
            )
            await asyncio.to_thread(server.request_received.wait, WAIT_TIMEOUT_S)
            request_task.cancel()
            assert await asyncio.to_thread(server.client_disconnected.wait, WAIT_TIMEOUT_S), (
                "cancellation must close the connection"
            )
        transport.close()
        wait_until(lambda: count_open_connections(transport) == 0, "all connections are closed")

    with caplog.at_level(logging.DEBUG, logger="palclient"):
        run_on_loop(loop_factory, main())

    # The refusal and the timeout are logged once each.
    messages = [
        record.getMessage() for record in caplog.records if "/v1/status" in record.getMessage()
    ]
    assert len(messages) == 2


FORK_PROGRAM = """
import os, sys
from palclient import AsyncClient
from tests.support.event_loops import ProactorLikeLoop, run_on_loop

client = AsyncClient(sys.argv[1])

async def fork():
    async with client.checkout("X"):
        return os.fork()

async def checkout_and_close():
    async with client.checkout("X") as lease:
        lease.ensure_held()
    await client.aclose()

child_pid = run_on_loop(ProactorLikeLoop, fork())
run_on_loop(ProactorLikeLoop, checkout_and_close())
if child_pid:
    assert os.waitstatus_to_exitcode(os.waitpid(child_pid, 0)[1]) == 0
"""


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
def test_async_client_works_after_fork_on_loop_without_add_reader(
    triad: FakeTriad,
) -> None:
    """Both processes check out after the fork, so the child must start its own worker thread."""
    with PythonProcess(FORK_PROGRAM, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert seats_in_use(triad) == 0


def test_async_request_succeeds_when_worker_thread_cannot_start(triad):
    """The request falls back to the event loop's thread."""

    async def main():
        async with AsyncClient(triad.servername) as client:
            with failing_thread_start("palclient-call"):
                assert [pool.in_use for pool in await client.usage()] == [0]

    run_on_loop(ProactorLikeLoop, main())
