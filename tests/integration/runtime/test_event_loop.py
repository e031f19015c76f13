"""Test the event-loop runner: flows, calls and deadlines over real sockets on loopback.

Each test has its own event loop. What holds for both runners is in test_transport.py.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import Any

import httpx
import pytest

from palclient.core.flow import (
    FailureKind,
    Flow,
    FlowEvent,
    FlowStep,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    TimerFired,
)
from palclient.errors import ClientClosed, PalError
from palclient.platforms.clock import monotonic
from palclient.runtime import blocking_runner
from palclient.runtime.asyncio_runner import AsyncioFlowRunner, run
from palclient.runtime.flow_driver import StoppableFlow
from palclient.runtime.loop_event_dispatch import LoopCallbackQueue
from palclient.transport.default import DefaultTransport
from palclient.transport.httpx_adapter import AsyncHttpxTransport
from palclient.transport.resolver import Address
from palclient.transport.wakeup import ThreadWaker
from tests.support.event_loops import yield_to_loop
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers
from tests.support.transport.async_calls import (
    SHORT_TIMEOUT_S,
    count_open_connections,
    count_watched_descriptors,
    make_request,
    single_request_flow,
)

JOIN_S = 20.0
TURNS = 2000
needs_descriptors = pytest.mark.skipif(
    sys.platform != "linux", reason="open descriptors are counted in /proc"
)


async def answered(transport: DefaultTransport, call: PendingRequest) -> HttpResponse:
    """Return the reply to one call."""
    end = await run(single_request_flow(call), transport)
    assert isinstance(end, HttpResponse), end
    return end


async def failed(transport: DefaultTransport, call: PendingRequest) -> RequestFailure:
    """Return the failure of one call."""
    end = await run(single_request_flow(call), transport)
    assert isinstance(end, RequestFailure), end
    return end


async def until(condition: Callable[[], bool]) -> None:
    """Run the event loop until a condition holds."""
    async with asyncio.timeout(JOIN_S):
        while not condition():  # noqa: ASYNC110 - servers on other threads bring it about
            await asyncio.sleep(0.001)


def on_a_loop(test: Callable[[DefaultTransport], Awaitable[None]]) -> None:
    """Run a test on its own event loop and check that it leaves nothing behind.

    The loop must watch no descriptor of ours, and the closed transport must own none.
    """
    transport = DefaultTransport()
    failures: list[dict[str, object]] = []

    async def whole() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: failures.append(context))
        before = count_watched_descriptors(loop)
        await test(transport)
        assert count_watched_descriptors(loop) == before

    asyncio.run(whole())
    transport.close()
    wait_until(lambda: not count_open_connections(transport), "all connections are closed")
    assert not failures


def test_each_call_is_logged_as_on_threads(caplog: pytest.LogCaptureFixture) -> None:
    """``PALCLIENT_LOG=debug`` logs each call, answered or not."""

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
            await answered(transport, make_request(server.port))
        await failed(transport, make_request(server.port))

    with caplog.at_level(logging.DEBUG, logger="palclient"):
        on_a_loop(test)
    ends = [record.getMessage() for record in caplog.records if "/v1/status" in record.getMessage()]
    assert len(ends) == 2
    assert ends[0].endswith(": 200")
    assert "refused" in ends[1]


# -------------------------------------------------------------------------------------- connections


def test_a_connection_can_be_reused_by_other_loops_and_threads() -> None:
    """Several loops in one process, and one pool for all of them."""
    transport = DefaultTransport()
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(3):
            asyncio.run(answered(transport, make_request(server.port)))
        assert isinstance(
            blocking_runner.run(single_request_flow(make_request(server.port)), transport),
            HttpResponse,
        )
        assert len(server.connections) == 1
        transport.close()


@needs_descriptors
def test_a_loop_closed_without_shutdown_leaks_no_descriptor() -> None:
    """``loop.close()`` notifies nobody; the next loop uses the same connection."""
    transport = DefaultTransport()
    counts: list[int] = []
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(20):
            loop = asyncio.new_event_loop()
            loop.run_until_complete(answered(transport, make_request(server.port)))
            loop.close()
            counts.append(open_descriptors() - len(server.connections))  # without the server's ends
        transport.close()
        gc.collect()
        assert len(server.connections) == 1
    assert count_open_connections(transport) == 0
    # A leak grows with each loop. Another thread may have a descriptor open at any one count.
    assert min(counts[10:]) <= max(counts[:3])


def open_descriptors() -> int:
    """Return the number of open descriptors of this process."""
    # Path.iterdir would open one more descriptor.
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


# ----------------------------------------------------------------------------------------- one flow


def test_a_flow_without_calls_returns_its_result_or_raises_its_error() -> None:
    """Contract of a runner."""

    def flow(calls: tuple[PendingRequest, ...]) -> Flow[str]:
        for call in calls:
            yield FlowStep(start=(call,), wake_at=monotonic() + 0.02)
            raise PalError("no")
        return "done"

    async def test(transport: DefaultTransport) -> None:
        assert await run(flow(()), transport) == "done"
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            with pytest.raises(PalError, match="no"):
                await run(flow((make_request(server.port),)), transport)
            await until(lambda: count_open_connections(transport) == 0)

    on_a_loop(test)


def test_the_first_finished_call_resumes_the_flow_and_the_others_continue() -> None:
    """Contract of a runner: one event at a time, each with the id of its call."""

    async def test(transport: DefaultTransport) -> None:
        with (
            faulty_servers.StubServer(faulty_servers.never_responds) as silent,
            faulty_servers.StubServer(faulty_servers.responds_ok) as good,
        ):

            def flow() -> Flow[list[FlowEvent]]:
                events = [
                    (
                        yield FlowStep(
                            start=(make_request(silent.port, 1), make_request(good.port, 2))
                        )
                    )
                ]
                events.append(
                    (yield FlowStep(start=(make_request(good.port, 3), make_request(good.port, 4))))
                )
                events.append((yield FlowStep()))
                return events

            events = await run(flow(), transport)
            assert sorted(
                event.request_id for event in events if isinstance(event, HttpResponse)
            ) == [
                2,
                3,
                4,
            ]

    on_a_loop(test)


def test_wake_at_works_during_a_call_and_a_cancelled_call_has_no_event() -> None:
    """Contract of a runner: ``TimerFired`` arrives at ``wake_at`` and never earlier.

    A cancelled call produces no event.
    """

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:

            def flow() -> Flow[list[FlowEvent]]:
                began = monotonic()
                events = [
                    (yield FlowStep(start=(make_request(server.port),), wake_at=began + 0.03))
                ]
                events.append((yield FlowStep(cancel=(0,), wake_at=began + 0.06)))
                events.append(
                    (yield FlowStep(cancel=(0,), wake_at=began + 0.07))
                )  # a repeated cancel has no effect
                assert [
                    event.now >= began + after
                    for event, after in zip(events, (0.03, 0.06, 0.07), strict=True)
                ] == [True] * 3
                return events

            assert [type(event) for event in await run(flow(), transport)] == [TimerFired] * 3

    on_a_loop(test)


def test_a_reply_to_a_cancelled_call_is_not_reported() -> None:
    """Contract of a runner: two replies arrive in one turn of the loop.

    The flow cancels the second call when it receives the first reply.
    """

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
            await asyncio.gather(
                *(answered(transport, make_request(server.port, n)) for n in range(2))
            )

            def flow() -> Flow[list[FlowEvent]]:
                first = yield FlowStep(
                    start=(make_request(server.port, 1), make_request(server.port, 2))
                )
                assert isinstance(first, HttpResponse)
                return [
                    first,
                    (yield FlowStep(cancel=(3 - first.request_id,), wake_at=monotonic() + 0.05)),
                ]

            task = asyncio.create_task(run(flow(), transport))
            await yield_to_loop()
            wait_until(lambda: len(server.requests) >= 4, "the requests arrive")  # blocks the loop
            first, second = await task
            assert isinstance(first, HttpResponse)
            assert isinstance(second, TimerFired)

    on_a_loop(test)


def test_a_flow_can_be_stopped_with_an_error() -> None:
    """Closing a client ends its pending calls."""

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            under_way: set[StoppableFlow] = set()
            task = asyncio.create_task(
                run(single_request_flow(make_request(server.port)), transport, under_way)
            )
            await until(server.request_received.is_set)
            for flow_run in under_way:
                flow_run.stop(ClientClosed("closed"))
            with pytest.raises(ClientClosed):
                await task
            assert not under_way
            await until(lambda: count_open_connections(transport) == 0)

    on_a_loop(test)


def steps_of(
    make: Callable[[], Coroutine[Any, Any, object]], cancel_at: int
) -> Callable[[DefaultTransport], Awaitable[None]]:
    """Start a task and cancel it after this many turns of the loop."""

    async def test(_: DefaultTransport) -> None:
        task = asyncio.create_task(make())
        for _number in range(cancel_at):
            await yield_to_loop()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    return test


@pytest.mark.parametrize("cancel_at", range(14))
def test_a_cancelled_task_leaves_no_connection_and_no_task(
    cancel_at: int,
) -> None:
    """Cancel before and during connecting, sending and reading."""

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            await steps_of(
                lambda: run(single_request_flow(make_request(server.port)), transport), cancel_at
            )(transport)
            await until(
                lambda: count_open_connections(transport) == 0 and len(asyncio.all_tasks()) == 1
            )
            server.client_disconnected.wait(JOIN_S if server.request_received.is_set() else 0)

    on_a_loop(test)


def test_connecting_starts_no_task_and_ends_when_its_caller_is_cancelled() -> None:
    """``asyncio.run`` cancels all tasks at its end, so no caller may depend on a helper task."""
    gate = threading.Event()

    def hangs(_host: str, _flags: int) -> tuple[Address, ...]:
        gate.wait(30)
        return ()

    async def test() -> None:
        asking = asyncio.create_task(
            run(single_request_flow(make_request(27000, host="lic1.example")), transport)
        )
        await until(lambda: any(each.waiting for each in [*transport.resolver._running.values()]))
        assert asyncio.all_tasks() == {asking, asyncio.current_task()}
        asking.cancel()
        async with asyncio.timeout(JOIN_S):
            await asyncio.gather(asking, return_exceptions=True)
        assert asking.cancelled()

    transport = DefaultTransport(hangs)
    asyncio.run(test())
    wait_until(lambda: not transport.resolver._running["lic1.example"].waiting, "nobody waits")
    gate.set()


# -------------------------------------------------------------------------------- woken, and relays


def test_another_thread_can_wake_a_flow_also_before_its_wait() -> None:
    """A finished name lookup or an event wakes a flow."""

    def flow() -> Flow[float]:
        began = monotonic()
        for wake_at in (None, None, began + 0.02):
            assert isinstance((yield FlowStep(wake_at=wake_at)), TimerFired)
        return monotonic() - began

    async def test(transport: DefaultTransport) -> None:
        flow_run = AsyncioFlowRunner(flow(), transport)
        await asyncio.to_thread(flow_run.wake)
        task = asyncio.create_task(flow_run.result())
        await yield_to_loop()
        await yield_to_loop()
        await asyncio.to_thread(flow_run.wake)
        assert await task >= 0.02

    on_a_loop(test)


def test_a_relay_keeps_the_order_and_counts_dropped_events() -> None:
    """Events are delivered on the loop, in order.

    The queue holds at most 1,000 events; the oldest are dropped and counted.
    """

    async def test(_: DefaultTransport) -> None:
        received: list[int] = []
        dropped: list[int] = []
        on_threads: set[int] = set()

        def take(number: int) -> None:
            received.append(number)
            on_threads.add(threading.get_ident())

        def emit() -> None:
            for number in range(500):
                relay(number)

        relay = LoopCallbackQueue(take, lambda: dropped.append(1))
        relay.set_loop(asyncio.get_running_loop())
        await asyncio.to_thread(emit)
        await until(lambda: len(received) == 500)
        for number in range(500, 1600):  # without a turn of the loop
            relay(number)
        await yield_to_loop()
        assert received == [*range(500), *range(600, 1600)]
        assert len(dropped) == 100
        assert on_threads == {threading.get_ident()}

    on_a_loop(test)


def test_events_after_the_end_of_a_loop_are_delivered_on_the_next() -> None:
    """The renewal thread emits events before the first ``asyncio.run`` and between two of them."""
    received: list[int] = []
    relay = LoopCallbackQueue(received.append, received.clear)

    async def listens() -> None:
        relay.set_loop(asyncio.get_running_loop())
        await yield_to_loop()

    for number in range(3):
        relay(number)
        asyncio.run(listens())
        assert received == list(range(number + 1))


# ------------------------------------------------------------------------------ injected transports


@pytest.fixture
def hanging() -> httpx.MockTransport:
    """A transport that never replies."""

    async def handler(_request: httpx.Request) -> httpx.Response:
        await asyncio.Event().wait()
        raise AssertionError

    return httpx.MockTransport(handler)


def test_an_injected_transport_runs_on_the_loop_and_is_cancelled_at_the_deadline(
    hanging: httpx.MockTransport,
) -> None:
    """API: an ``httpx.AsyncBaseTransport`` replaces the built-in transport."""

    async def good(request: httpx.Request) -> httpx.Response:
        await yield_to_loop()
        return httpx.Response(201, json={"host": request.headers["host"]})

    async def test() -> None:
        end = await run(
            single_request_flow(make_request(27000, host="lic1.example")),
            AsyncHttpxTransport(httpx.MockTransport(good)),
        )
        assert isinstance(end, HttpResponse)
        assert end.status == 201
        assert end.body.replace(b" ", b"") == b'{"host":"lic1.example:27000"}'
        late = await run(
            single_request_flow(make_request(27000, response_timeout_s=0.05)),
            AsyncHttpxTransport(hanging),
        )
        assert isinstance(late, RequestFailure)
        assert late.kind is FailureKind.TIMED_OUT
        await until(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(test())


def test_renewals_use_an_injected_transport_on_its_loop_and_fail_after_its_end() -> None:
    """The transport belongs to the loop, so the renewal thread must not call it directly."""
    threads: set[int] = set()

    async def good(_request: httpx.Request) -> httpx.Response:
        threads.add(threading.get_ident())
        return httpx.Response(200)

    transport = AsyncHttpxTransport(httpx.MockTransport(good))
    wakeup = ThreadWaker()

    async def test() -> None:
        await run(single_request_flow(make_request(27000)), transport)
        exchange = transport.exchange(make_request(27000), wakeup)
        await asyncio.to_thread(exchange.advance, monotonic())
        await until(lambda: isinstance(exchange.advance(monotonic()), HttpResponse))

    asyncio.run(test())
    assert threads == {threading.get_ident()}
    end = transport.exchange(make_request(27000), wakeup).advance(monotonic())
    wakeup.close()
    assert isinstance(end, RequestFailure)
    assert "no longer running" in end.detail


def test_errors_of_an_injected_transport_become_outcomes() -> None:
    """Protocol page, "Problems", last row, as for threads."""

    def refuses(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("unplugged", request=request)

    async def test() -> HttpResponse | RequestFailure:
        return await run(
            single_request_flow(make_request(27000)),
            AsyncHttpxTransport(httpx.MockTransport(refuses)),
        )

    end = asyncio.run(test())
    assert isinstance(end, RequestFailure)
    assert end.kind == FailureKind.UNREACHABLE
    assert end.sent is False
    assert end.detail == "unplugged"


def test_a_call_with_its_own_deadline_does_not_wait_for_another() -> None:
    """One timer, set to the earliest deadline, serves all calls of a flow."""

    async def test(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:

            def flow() -> Flow[FlowEvent]:
                return (
                    yield FlowStep(
                        start=(
                            make_request(server.port, 1),
                            replace(
                                make_request(server.port, 2),
                                response_deadline=monotonic() + SHORT_TIMEOUT_S,
                            ),
                        )
                    )
                )

            end = await run(flow(), transport)
            assert isinstance(end, RequestFailure)
            assert end.request_id == 2

    on_a_loop(test)
