"""The asyncio flow runner, with real sockets on loopback.

Each test has its own event loop. test_transport.py covers what both runners have in common.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable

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
from palclient.platforms.resolver import Address
from palclient.runtime import blocking_runner
from palclient.runtime.asyncio_runner import AsyncioFlowRunner, run
from palclient.runtime.flow_driver import StoppableFlow
from palclient.runtime.loop_event_dispatch import LoopCallbackQueue
from palclient.transport.default import DefaultTransport
from palclient.transport.httpx_adapter import AsyncHttpxTransport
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

TIMEOUT_S = 20.0
needs_descriptors = pytest.mark.skipif(
    sys.platform != "linux", reason="open descriptors are counted in /proc"
)


async def expect_response(transport: DefaultTransport, request: PendingRequest) -> HttpResponse:
    """Send one request, assert that it succeeds, and return the response."""
    outcome = await run(single_request_flow(request), transport)
    assert isinstance(outcome, HttpResponse), outcome
    return outcome


async def expect_failure(transport: DefaultTransport, request: PendingRequest) -> RequestFailure:
    """Send one request, assert that it fails, and return the failure."""
    outcome = await run(single_request_flow(request), transport)
    assert isinstance(outcome, RequestFailure), outcome
    return outcome


async def async_wait_until(condition: Callable[[], bool]) -> None:
    """Run the event loop until a condition holds."""
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 - depends on servers in other threads
            await asyncio.sleep(0.001)


def run_with_leak_check(scenario: Callable[[DefaultTransport], Awaitable[None]]) -> None:
    """Run ``scenario`` with a new transport on a new event loop.

    Fail if it leaks a connection or a watched descriptor, or causes an unhandled exception.
    """
    transport = DefaultTransport()
    loop_errors: list[dict[str, object]] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: loop_errors.append(context))
        initial_count = count_watched_descriptors(loop)
        await scenario(transport)
        assert count_watched_descriptors(loop) == initial_count

    asyncio.run(main())
    transport.close()
    wait_until(lambda: not count_open_connections(transport), "all connections are closed")
    assert not loop_errors


def test_successful_and_failed_requests_are_logged_at_debug_level(
    caplog: pytest.LogCaptureFixture,
) -> None:

    async def scenario(transport: DefaultTransport) -> None:
        with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
            await expect_response(transport, make_request(server.port))
        # The server has stopped, so this request is refused.
        await expect_failure(transport, make_request(server.port))

    with caplog.at_level(logging.DEBUG, logger="palclient"):
        run_with_leak_check(scenario)
    messages = [
        record.getMessage() for record in caplog.records if "/v1/status" in record.getMessage()
    ]
    assert len(messages) == 2
    assert messages[0].endswith(": 200")
    assert "refused" in messages[1]


# -------------------------------------------------------------------------------------- connections


def test_connection_is_reused_across_event_loops_and_blocking_runner() -> None:
    transport = DefaultTransport()
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(3):
            asyncio.run(expect_response(transport, make_request(server.port)))
        assert isinstance(
            blocking_runner.run(single_request_flow(make_request(server.port)), transport),
            HttpResponse,
        )
        assert len(server.connections) == 1
        transport.close()


@needs_descriptors
def test_loop_closed_without_shutdown_leaks_no_descriptor() -> None:
    """``loop.close()`` runs no cleanup hooks, so the next loop must reuse the connection."""
    transport = DefaultTransport()
    descriptor_counts: list[int] = []
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(20):
            loop = asyncio.new_event_loop()
            loop.run_until_complete(expect_response(transport, make_request(server.port)))
            loop.close()
            # Exclude the stub server's sockets, which are in this process too.
            descriptor_counts.append(count_open_descriptors() - len(server.connections))
        transport.close()
        gc.collect()
        assert len(server.connections) == 1
    assert count_open_connections(transport) == 0
    # A leak would grow with each loop. Compare several samples, because another thread may briefly
    # have a descriptor open.
    assert min(descriptor_counts[10:]) <= max(descriptor_counts[:3])


def count_open_descriptors() -> int:
    """Return the number of open descriptors of this process."""
    # Path.iterdir would open one more descriptor.
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


# ----------------------------------------------------------------------------------------- one flow


def test_run_returns_flow_result_or_raises_flow_error() -> None:

    def flow(requests: tuple[PendingRequest, ...]) -> Flow[str]:
        """Return "done" if there are no requests. Otherwise, raise while the first is pending."""
        for request in requests:
            yield FlowStep(start=(request,), wake_at=monotonic() + 0.02)
            raise PalError("no")
        return "done"

    async def scenario(transport: DefaultTransport) -> None:
        """Check both outcomes, and that the error closes the pending request's connection."""
        assert await run(flow(()), transport) == "done"
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            with pytest.raises(PalError, match="no"):
                await run(flow((make_request(server.port),)), transport)
            await async_wait_until(lambda: count_open_connections(transport) == 0)

    run_with_leak_check(scenario)


def test_flow_receives_responses_while_another_request_hangs() -> None:

    async def scenario(transport: DefaultTransport) -> None:
        """Check that requests 2 to 4 get their responses while request 1 hangs."""
        with (
            faulty_servers.StubServer(faulty_servers.never_responds) as silent_server,
            faulty_servers.StubServer(faulty_servers.responds_ok) as healthy_server,
        ):

            def flow() -> Flow[list[FlowEvent]]:
                hanging_request = make_request(silent_server.port, request_id=1)
                requests = [make_request(healthy_server.port, request_id=n) for n in (2, 3, 4)]
                first = yield FlowStep(start=(hanging_request, requests[0]))
                second = yield FlowStep(start=(requests[1], requests[2]))
                third = yield FlowStep()
                return [first, second, third]

            events = await run(flow(), transport)

            responses = [event for event in events if isinstance(event, HttpResponse)]
            assert sorted(response.request_id for response in responses) == [2, 3, 4]

    run_with_leak_check(scenario)


def test_timers_never_fire_early_and_cancelled_request_yields_no_event() -> None:

    async def scenario(transport: DefaultTransport) -> None:
        """Check that a flow that cancels its only request receives nothing but timer events."""
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:

            def flow() -> Flow[list[FlowEvent]]:
                """Start and cancel a request during three timed waits; return the events."""
                started_at = monotonic()
                events = [
                    (yield FlowStep(start=(make_request(server.port),), wake_at=started_at + 0.03))
                ]
                # Cancel the request, whose ID is 0. Cancelling it again has no effect.
                events.append((yield FlowStep(cancel=(0,), wake_at=started_at + 0.06)))
                events.append((yield FlowStep(cancel=(0,), wake_at=started_at + 0.07)))
                for event, delay_s in zip(events, (0.03, 0.06, 0.07), strict=True):
                    assert event.now >= started_at + delay_s
                return events

            assert [type(event) for event in await run(flow(), transport)] == [TimerFired] * 3

    run_with_leak_check(scenario)


def test_response_to_cancelled_request_is_discarded() -> None:
    """Two responses arrive together. On the first, the flow cancels the other request."""

    async def scenario(transport: DefaultTransport) -> None:
        """Check that a response is not delivered once its request has been cancelled."""
        with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
            # Open two connections in advance.
            await asyncio.gather(
                *(expect_response(transport, make_request(server.port, n)) for n in range(2))
            )

            def flow() -> Flow[list[FlowEvent]]:
                first = yield FlowStep(
                    start=(make_request(server.port, 1), make_request(server.port, 2))
                )
                assert isinstance(first, HttpResponse)
                other_id = 2 if first.request_id == 1 else 1
                second = yield FlowStep(cancel=(other_id,), wake_at=monotonic() + 0.05)
                return [first, second]

            task = asyncio.create_task(run(flow(), transport))
            await yield_to_loop()
            wait_until(lambda: len(server.requests) >= 4, "the requests arrive")  # blocks the loop
            first, second = await task
            assert isinstance(first, HttpResponse)
            assert isinstance(second, TimerFired)

    run_with_leak_check(scenario)


def test_stopping_flow_raises_error_and_closes_connection() -> None:
    """Closing a client aborts its pending requests in this way."""

    async def scenario(transport: DefaultTransport) -> None:
        """Stop a flow during a request, and check that it raises and closes its connection."""
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            active_flows: set[StoppableFlow] = set()
            task = asyncio.create_task(
                run(single_request_flow(make_request(server.port)), transport, active_flows)
            )
            await async_wait_until(server.request_received.is_set)
            for runner in active_flows:
                runner.stop(ClientClosed("closed"))
            with pytest.raises(ClientClosed):
                await task
            assert not active_flows
            await async_wait_until(lambda: count_open_connections(transport) == 0)

    run_with_leak_check(scenario)


@pytest.mark.parametrize("loop_iterations", range(14))
def test_cancelled_request_leaks_no_connection_or_task(
    loop_iterations: int,
) -> None:
    """Depending on the delay, the request is cancelled before or during connect, send or read."""

    async def scenario(transport: DefaultTransport) -> None:
        """Cancel a request after ``loop_iterations``, and check that nothing leaks."""
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:
            task = asyncio.create_task(
                run(single_request_flow(make_request(server.port)), transport)
            )
            for _ in range(loop_iterations):
                await yield_to_loop()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

            await async_wait_until(
                lambda: count_open_connections(transport) == 0 and len(asyncio.all_tasks()) == 1
            )
            # If the request reached the server, let it see the disconnect before it stops.
            server.client_disconnected.wait(TIMEOUT_S if server.request_received.is_set() else 0)

    run_with_leak_check(scenario)


def test_request_waiting_for_dns_starts_no_task_and_can_be_cancelled() -> None:
    """``asyncio.run`` cancels all tasks on exit, so a request must not depend on a helper task."""
    release_lookup = threading.Event()

    def resolve_slowly(_host: str, _flags: int) -> tuple[Address, ...]:
        release_lookup.wait(30)
        return ()

    async def scenario() -> None:
        """Check that a request blocked on DNS has no helper task, and can be cancelled."""
        request_task = asyncio.create_task(
            run(single_request_flow(make_request(27000, host="lic1.example")), transport)
        )
        await async_wait_until(
            lambda: any(lookup.waiting for lookup in [*transport.resolver._running.values()])
        )
        assert asyncio.all_tasks() == {request_task, asyncio.current_task()}
        request_task.cancel()
        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.gather(request_task, return_exceptions=True)
        assert request_task.cancelled()

    transport = DefaultTransport(resolve_slowly)
    asyncio.run(scenario())
    wait_until(
        lambda: not transport.resolver._running["lic1.example"].waiting, "the lookup has no waiters"
    )
    release_lookup.set()


# ---------------------------------------------------------------------- wakeups and callback queues


def test_other_thread_can_wake_flow_before_and_during_wait() -> None:

    def flow() -> Flow[float]:
        deadline = monotonic() + 0.02
        # The first two waits have no timer, so only wake() can end them.
        for wake_at in (None, None, deadline):
            assert isinstance((yield FlowStep(wake_at=wake_at)), TimerFired)
        return monotonic() - deadline

    async def scenario(transport: DefaultTransport) -> None:
        """Check that each ``wake`` from another thread ends exactly one of the flow's waits."""
        runner = AsyncioFlowRunner(flow(), transport)
        # Wake the flow once before it starts, and once while it is in its second wait.
        await asyncio.to_thread(runner.wake)
        task = asyncio.create_task(runner.result())
        await yield_to_loop()
        await yield_to_loop()
        await asyncio.to_thread(runner.wake)
        overdue_s = await task
        # No leftover wakeup may end the third, timed wait early.
        assert overdue_s >= 0

    run_with_leak_check(scenario)


def test_callback_queue_delivers_in_order_on_loop_and_drops_oldest() -> None:

    async def scenario(_: DefaultTransport) -> None:
        """Check that callbacks run in order on the loop, and that overflow drops the oldest."""
        received: list[int] = []
        dropped: list[int] = []
        callback_threads: set[int] = set()

        def record_event(number: int) -> None:
            received.append(number)
            callback_threads.add(threading.get_ident())

        def emit_events() -> None:
            for number in range(500):
                callback_queue(number)

        callback_queue = LoopCallbackQueue(record_event, lambda: dropped.append(1))
        callback_queue.set_loop(asyncio.get_running_loop())
        await asyncio.to_thread(emit_events)
        await async_wait_until(lambda: len(received) == 500)

        # The queue holds 1,000 events. Add 1,100 without letting the loop run.
        for number in range(500, 1600):
            callback_queue(number)
        await yield_to_loop()
        assert received == [*range(500), *range(600, 1600)]
        assert len(dropped) == 100
        assert callback_threads == {threading.get_ident()}

    run_with_leak_check(scenario)


def test_events_queued_without_loop_are_delivered_on_next_loop() -> None:
    """The renewal thread emits events before the first ``asyncio.run`` and between two of them."""
    received: list[int] = []
    # A dropped event would clear `received`, and so fail the test.
    callback_queue = LoopCallbackQueue(received.append, received.clear)

    async def attach_loop() -> None:
        callback_queue.set_loop(asyncio.get_running_loop())
        await yield_to_loop()

    for number in range(3):
        callback_queue(number)
        asyncio.run(attach_loop())
        assert received == list(range(number + 1))


# ------------------------------------------------------------------------------ injected transports


@pytest.fixture
def hanging_transport() -> httpx.MockTransport:
    """An httpx transport that never responds."""

    async def handler(_request: httpx.Request) -> httpx.Response:
        await asyncio.Event().wait()
        raise AssertionError

    return httpx.MockTransport(handler)


def test_custom_async_transport_handles_request() -> None:

    async def echo_host(request: httpx.Request) -> httpx.Response:
        await yield_to_loop()
        return httpx.Response(201, json={"host": request.headers["host"]})

    async def scenario() -> None:
        outcome = await run(
            single_request_flow(make_request(27000, host="lic1.example")),
            AsyncHttpxTransport(httpx.MockTransport(echo_host)),
        )
        assert isinstance(outcome, HttpResponse)
        assert outcome.status == 201
        assert outcome.body.replace(b" ", b"") == b'{"host":"lic1.example:27000"}'

    asyncio.run(scenario())


def test_custom_async_transport_is_cancelled_at_deadline(
    hanging_transport: httpx.MockTransport,
) -> None:
    async def scenario() -> None:
        failure = await run(
            single_request_flow(make_request(27000, response_timeout_s=0.05)),
            AsyncHttpxTransport(hanging_transport),
        )
        assert isinstance(failure, RequestFailure)
        assert failure.kind is FailureKind.TIMED_OUT
        await async_wait_until(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(scenario())


def test_custom_async_transport_runs_on_its_loop_and_fails_after_loop_closes() -> None:
    """Requests from another thread, such as renewals, must be handed to the transport's loop."""
    handler_threads: set[int] = set()

    async def record_thread(_request: httpx.Request) -> httpx.Response:
        handler_threads.add(threading.get_ident())
        return httpx.Response(200)

    transport = AsyncHttpxTransport(httpx.MockTransport(record_thread))
    wakeup = ThreadWaker()

    async def scenario() -> None:
        # The first request binds the transport to this loop. Another thread starts the second.
        await run(single_request_flow(make_request(27000)), transport)
        exchange = transport.exchange(make_request(27000), wakeup)
        await asyncio.to_thread(exchange.advance, monotonic())
        await async_wait_until(lambda: isinstance(exchange.advance(monotonic()), HttpResponse))

    asyncio.run(scenario())
    assert handler_threads == {threading.get_ident()}

    # The loop is closed now.
    outcome = transport.exchange(make_request(27000), wakeup).advance(monotonic())
    wakeup.close()
    assert isinstance(outcome, RequestFailure)
    assert "no longer running" in outcome.detail


def test_custom_transport_connect_error_becomes_unreachable_failure() -> None:

    def refuse_connection(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("unplugged", request=request)

    async def scenario() -> HttpResponse | RequestFailure:
        return await run(
            single_request_flow(make_request(27000)),
            AsyncHttpxTransport(httpx.MockTransport(refuse_connection)),
        )

    outcome = asyncio.run(scenario())
    assert isinstance(outcome, RequestFailure)
    assert outcome.kind == FailureKind.UNREACHABLE
    assert outcome.sent is False
    assert outcome.detail == "unplugged"


@pytest.mark.long(each_python=True)
def test_request_with_earliest_deadline_times_out_first() -> None:
    """All requests of a flow share one timer, which must be set to the earliest deadline."""

    async def scenario(transport: DefaultTransport) -> None:
        """Check that of two hanging requests, the one with the shorter timeout fails first."""
        with faulty_servers.StubServer(faulty_servers.never_responds) as server:

            def flow() -> Flow[FlowEvent]:
                long_request = make_request(server.port, request_id=1)
                short_request = make_request(
                    server.port, request_id=2, response_timeout_s=SHORT_TIMEOUT_S
                )
                return (yield FlowStep(start=(long_request, short_request)))

            outcome = await run(flow(), transport)
            assert isinstance(outcome, RequestFailure)
            assert outcome.request_id == 2

    run_with_leak_check(scenario)
