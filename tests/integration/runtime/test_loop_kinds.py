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

TURNS = 16  # more turns of a loop than a checkout on a new connection takes


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Start three servers in this process."""
    with FakeTriad(
        features={"X": 200}, in_process=True, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def in_use(triad: FakeTriad) -> int:
    """Return the seats in use as reported by the master."""
    [pool] = triad.usage()["features"]
    return int(pool["in_use"])


def call_threads() -> set[threading.Thread]:
    """Return the threads that run calls."""
    return {thread for thread in threading.enumerate() if thread.name == "palclient-call"}


@pytest.mark.parametrize("new_loop", LOOP_FACTORIES)
def test_the_client_works_on_each_kind_of_loop(new_loop: LoopFactory, triad: FakeTriad) -> None:
    """API: concurrent checkouts, status, usage, ``wait_lost`` and close work on any loop."""

    async def main() -> None:
        async with AsyncClient(triad.servername) as client:
            leases = await asyncio.gather(*(client.checkout("X") for _ in range(20)))
            assert {lease.state for lease in leases} == {LeaseState.HELD}
            assert [pool.in_use for pool in await client.usage()] == [20]
            assert len((await client.status()).nodes) == 3
            assert not await leases[0].wait_lost(0.02)
            lost = asyncio.create_task(leases[0].wait_lost())
            await yield_to_loop()
            await leases[0].checkin()
            assert await asyncio.wait_for(lost, WAIT_TIMEOUT_S)

    # A client of an earlier test may still have workers.
    others = call_threads()
    run_on_loop(new_loop, main())
    assert in_use(triad) == 0
    wait_until(lambda: call_threads() <= others, "the workers end")


@pytest.mark.parametrize("new_loop", LOOP_FACTORIES)
def test_a_cancelled_checkout_leaves_no_seat_and_no_descriptor(
    new_loop: LoopFactory, triad: FakeTriad
) -> None:
    """On new and reused connections, on each kind of loop."""

    async def cancelled_after(turns: int, client: AsyncClient) -> None:
        task = asyncio.create_task(client.checkout("X"))
        for _ in range(turns):
            await yield_to_loop()
        task.cancel()
        [ended] = await asyncio.gather(task, return_exceptions=True)
        if isinstance(ended, AsyncLease):  # the checkout finished before the cancellation
            await ended.checkin()

    async def main() -> None:
        loop = asyncio.get_running_loop()
        before = (
            count_watched_descriptors(loop) if isinstance(loop, asyncio.SelectorEventLoop) else 0
        )
        async with AsyncClient(triad.servername) as warm:
            for turns in range(TURNS):
                async with AsyncClient(triad.servername) as fresh:
                    await cancelled_after(turns, fresh)
                    await cancelled_after(turns, warm)
            if isinstance(loop, asyncio.SelectorEventLoop):
                assert count_watched_descriptors(loop) == before
            await asyncio.to_thread(
                wait_until, lambda: in_use(triad) == 0, "all checkouts were given up"
            )

    run_on_loop(new_loop, main())


@pytest.mark.parametrize("new_loop", LOOP_FACTORIES)
def test_a_blocked_loop_does_not_delay_renewals(new_loop: LoopFactory) -> None:
    """A separate thread renews leases."""
    master = StubMaster(b"0.6")

    async def main() -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client, client.checkout("X") as lease:
            wait_until(
                lambda: client.counters.renewals >= 3, "it is renewed"
            )  # block the event loop
            lease.ensure_held()

    with faulty_servers.StubServer(master) as server:
        run_on_loop(new_loop, main())


@pytest.mark.parametrize("new_loop", LOOP_FACTORIES)
def test_calls_have_the_same_outcomes_on_each_kind_of_loop(
    new_loop: LoopFactory, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract of a runner: refusal, deadline and cancellation; the end of each is logged once."""

    async def main() -> None:
        transport = DefaultTransport()
        with (
            faulty_servers.closed_port() as port,
            faulty_servers.StubServer(faulty_servers.sends_body_slowly) as server,
        ):
            refused = await run(single_request_flow(make_request(port)), transport)
            late = await run(
                single_request_flow(make_request(server.port, response_timeout_s=SHORT_TIMEOUT_S)),
                transport,
            )
            assert isinstance(refused, RequestFailure)
            assert isinstance(late, RequestFailure)
            assert refused.kind == FailureKind.REFUSED
            assert refused.sent is False
            assert late.kind == FailureKind.TIMED_OUT
            assert late.sent is True
            assert "bytes received" in late.detail
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            asking = asyncio.create_task(
                run(single_request_flow(make_request(server.port)), transport)
            )
            await asyncio.to_thread(server.request_received.wait, WAIT_TIMEOUT_S)
            asking.cancel()
            assert await asyncio.to_thread(server.client_disconnected.wait, WAIT_TIMEOUT_S), (
                "it is closed at once"
            )
        transport.close()
        wait_until(lambda: count_open_connections(transport) == 0, "nothing is left")

    with caplog.at_level(logging.DEBUG, logger="palclient"):
        run_on_loop(new_loop, main())
    ends = [record.getMessage() for record in caplog.records if "/v1/status" in record.getMessage()]
    assert len(ends) == 2


FORKS = """
import os, sys
from palclient import AsyncClient
from tests.support.event_loops import ProactorLikeLoop, run_on_loop

client = AsyncClient(sys.argv[1])

async def fork():
    async with client.checkout("X"):
        return os.fork()

async def take():
    async with client.checkout("X") as lease:
        lease.ensure_held()
    await client.aclose()

child = run_on_loop(ProactorLikeLoop, fork())
run_on_loop(ProactorLikeLoop, take())
if child:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
def test_a_forked_child_starts_its_own_thread_for_a_loop_without_add_reader(
    triad: FakeTriad,
) -> None:
    """After a fork, the child owns no lease, and the thread does not exist there."""
    with PythonProcess(FORKS, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert in_use(triad) == 0


def test_a_loop_reaches_the_triad_while_no_thread_is_left(triad):
    """The calls then run on the thread of the loop."""

    async def main():
        async with AsyncClient(triad.servername) as client:
            with failing_thread_start("palclient-call"):
                assert [pool.in_use for pool in await client.usage()] == [0]

    run_on_loop(ProactorLikeLoop, main())
