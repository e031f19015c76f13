"""The blocking flow runner and the flow scheduler, with real sockets on loopback."""

from __future__ import annotations

import _thread
import logging
import select
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from palclient.core.flow import (
    Flow,
    FlowEvent,
    FlowStep,
    HttpRequest,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    TimerFired,
)
from palclient.errors import ClientClosed, PalError
from palclient.models import Endpoint
from palclient.platforms.clock import monotonic
from palclient.runtime.blocking_runner import BlockingFlowHandle, drive, run
from palclient.runtime.flow_driver import FlowDriver
from palclient.runtime.flow_scheduler import FlowScheduler
from palclient.transport.default import DefaultTransport
from palclient.transport.wakeup import SocketWaker, ThreadWaker
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers

LONG_TIMEOUT_S = 20.0  # a deadline that no test reaches
TIMEOUT_S = 5.0


def request_to(server: faulty_servers.StubServer, request_id: int = 0) -> PendingRequest:
    """Build a request to ``server`` whose deadlines no test reaches."""
    now = monotonic()
    request = HttpRequest(method="GET", target=f"/{request_id}")
    endpoint = Endpoint(host="127.0.0.1", port=server.port)
    return PendingRequest(
        id=request_id,
        node=0,
        endpoint=endpoint,
        request=request,
        connect_deadline=now + LONG_TIMEOUT_S,
        response_deadline=now + LONG_TIMEOUT_S,
    )


@pytest.fixture
def transport() -> Iterator[DefaultTransport]:
    """Yield a transport, and check afterwards that closing it closes all connections."""
    transport = DefaultTransport()
    yield transport
    transport.close()
    wait_until(lambda: not transport.connections._all, "all connections are closed")


# ----------------------------------------------------------------------------------------- one flow


def test_flow_without_requests_returns_its_result(transport: DefaultTransport) -> None:

    def flow(requests: Iterable[PendingRequest]) -> Flow[str]:
        for request in requests:
            yield FlowStep(start=(request,))
        return "done"

    assert run(flow(()), transport) == "done"


def test_flow_error_closes_connections_of_pending_requests(
    transport: DefaultTransport,
) -> None:
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[None]:
            yield FlowStep(start=(request_to(server),), wake_at=monotonic() + 0.05)
            raise PalError("no")

        with pytest.raises(PalError, match="no"):
            run(flow(), transport)
        wait_until(lambda: not transport.connections._all, "all connections are closed")


def test_flow_receives_responses_while_another_request_hangs(
    transport: DefaultTransport,
) -> None:
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent_server,
        faulty_servers.StubServer(faulty_servers.responds_ok) as healthy_server,
    ):

        def flow() -> Flow[list[FlowEvent]]:
            """Start one request that hangs and three that succeed; return three events."""
            events = [
                (
                    yield FlowStep(
                        start=(request_to(silent_server, 1), request_to(healthy_server, 2))
                    )
                )
            ]
            events.append(
                (
                    yield FlowStep(
                        start=(request_to(healthy_server, 3), request_to(healthy_server, 4))
                    )
                )
            )
            events.append((yield FlowStep()))
            return events

        events = run(flow(), transport)
        first_id, *later_ids = [
            isinstance(event, HttpResponse) and event.request_id for event in events
        ]
        assert first_id == 2
        assert sorted(later_ids) == [3, 4]


def test_requests_of_one_flow_run_concurrently(transport: DefaultTransport) -> None:
    """The server responds only once all three requests have arrived."""
    barrier = threading.Barrier(3)

    def respond_after_barrier(connection: faulty_servers.StubConnection) -> None:
        while connection.read_request():
            barrier.wait(TIMEOUT_S)
            connection.send(faulty_servers.OK_RESPONSE)

    with faulty_servers.StubServer(respond_after_barrier) as server:

        def flow() -> Flow[set[int]]:
            event = yield FlowStep(start=tuple(request_to(server, n) for n in range(3)))
            completed_ids = set()
            for _ in range(3):
                assert isinstance(event, HttpResponse)
                completed_ids.add(event.request_id)
                # Wait for the next response. After the last one, resume immediately.
                event = yield FlowStep(wake_at=monotonic() if len(completed_ids) == 3 else None)
            return completed_ids

        assert run(flow(), transport) == {0, 1, 2}


def test_timers_never_fire_early_and_cancelled_request_yields_no_event(
    transport: DefaultTransport,
) -> None:
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[list[FlowEvent]]:
            """Start and cancel a request during three timed waits; return the resulting events."""
            started_at = monotonic()
            events = [(yield FlowStep(start=(request_to(server),), wake_at=started_at + 0.03))]
            server.request_received.wait(TIMEOUT_S)
            # Cancel the request, whose ID is 0. Cancelling it again has no effect.
            events.append((yield FlowStep(cancel=(0,), wake_at=started_at + 0.06)))
            assert server.client_disconnected.wait(TIMEOUT_S)
            events.append((yield FlowStep(cancel=(0,), wake_at=started_at + 0.07)))
            for event, delay_s in zip(events, (0.03, 0.06, 0.07), strict=True):
                assert event.now >= started_at + delay_s
            return events

        assert [type(event) for event in run(flow(), transport)] == [TimerFired] * 3


def test_wake_from_other_thread_resumes_flow_with_timer_event(transport: DefaultTransport) -> None:
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[FlowEvent]:
            return (yield FlowStep(start=(request_to(server),)))

        handle = BlockingFlowHandle()
        driver = FlowDriver(flow(), transport, handle.wakeup)

        def wake_after_request() -> None:
            server.request_received.wait(TIMEOUT_S)
            driver.wake()

        threading.Thread(target=wake_after_request).start()
        assert isinstance(drive(driver, handle), TimerFired)


def test_ctrl_c_during_request_closes_flow_and_connections(
    transport: DefaultTransport,
) -> None:
    flow_closed = []

    def interrupt_main_thread(connection: faulty_servers.StubConnection) -> None:
        connection.read_request()
        _thread.interrupt_main()
        connection.wait_for_disconnect()

    with faulty_servers.StubServer(interrupt_main_thread) as server:

        def flow() -> Flow[FlowEvent]:
            try:
                return (yield FlowStep(start=(request_to(server),)))
            finally:
                flow_closed.append(True)

        with pytest.raises(KeyboardInterrupt):
            run(flow(), transport)
        assert flow_closed
        wait_until(lambda: not transport.connections._all, "all connections are closed")
        assert server.client_disconnected.wait(TIMEOUT_S)


def test_request_proceeds_when_dns_lookup_completes() -> None:
    """The lookup runs on another thread, which must wake the waiting runner."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        transport = DefaultTransport(
            resolve=lambda _host, _flags: ((socket.AF_INET, ("127.0.0.1", 0)),)
        )

        def flow() -> Flow[FlowEvent]:
            endpoint = Endpoint(host="lic1.example", port=server.port)
            request = request_to(server)._replace(endpoint=endpoint)
            return (yield FlowStep(start=(request,)))

        assert isinstance(run(flow(), transport), HttpResponse)
        transport.close()


@pytest.mark.parametrize("waker_class", [ThreadWaker, SocketWaker])
@pytest.mark.parametrize("has_poll", [True, False])
def test_waker_notify_unblocks_wait_even_if_called_first(waker_class, has_poll, monkeypatch):
    """``notify`` ends a ``wait`` in either order, whether or not ``select.poll`` exists.

    Windows has no ``poll``, and eventlet removes it.
    """
    if not has_poll:
        monkeypatch.delattr(select, "poll", raising=False)
    waker = waker_class()
    for notify_first in (True, False, True):
        waiter = threading.Thread(target=waker.wait, args=(3600,), daemon=True)
        if notify_first:
            waker.notify()
            waker.notify()
            waiter.start()
        else:
            waiter.start()
            waker.notify()
        waiter.join(LONG_TIMEOUT_S)
        assert not waiter.is_alive()

    waker.close()
    waker.notify()  # must not raise after close()


# --------------------------------------------------------------------------------------- many flows


class FlowResultRecorder:
    """An ``on_done`` callback that records each flow's ``(result, error)``."""

    def __init__(self, expected_count: int) -> None:
        self.results: list[tuple[Any, BaseException | None]] = []
        self.thread_names: set[str] = set()
        self._expected_count = expected_count
        self._is_complete = threading.Event()

    def __call__(self, result: Any, error: BaseException | None) -> None:
        """Record a finished flow's outcome, and the thread that reported it."""
        self.results.append((result, error))
        self.thread_names.add(threading.current_thread().name)
        if len(self.results) == self._expected_count:
            self._is_complete.set()

    def wait(self) -> list[tuple[Any, BaseException | None]]:
        """Wait for the expected number of flows, and return their ``(result, error)`` pairs."""
        assert self._is_complete.wait(TIMEOUT_S), self.results
        return self.results


@contextmanager
def run_in_background(scheduler: FlowScheduler) -> Iterator[None]:
    """Run the scheduler on its own thread for the duration of the block."""
    thread = threading.Thread(target=scheduler.run, name="the-loop", daemon=True)
    thread.start()
    try:
        yield
    finally:
        scheduler.stop()
        thread.join(TIMEOUT_S)
        assert not thread.is_alive()


def single_request_flow(make_request: Callable[[], PendingRequest]) -> Flow[FlowEvent]:
    """Send one request, and return its response or failure."""
    return (yield FlowStep(start=(make_request(),)))


def test_unresponsive_server_does_not_delay_other_scheduled_flows(
    transport: DefaultTransport,
) -> None:
    scheduler = FlowScheduler(transport)
    recorder = FlowResultRecorder(expected_count=50)
    hung_recorder = FlowResultRecorder(expected_count=1)
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent_server,
        faulty_servers.StubServer(faulty_servers.responds_ok) as healthy_server,
    ):
        with run_in_background(scheduler):
            scheduler.submit(single_request_flow(lambda: request_to(silent_server)), hung_recorder)
            for n in range(50):
                scheduler.submit(
                    single_request_flow(lambda n=n: request_to(healthy_server, n)), recorder
                )  # type: ignore[misc]
            assert sorted(result.request_id for result, _ in recorder.wait()) == list(range(50))
        assert recorder.thread_names == {"the-loop"}  # the scheduler's thread

        # Stopping the scheduler has aborted the flow that was still waiting.
        [(result, error)] = hung_recorder.wait()
        assert result is None
        assert isinstance(error, ClientClosed)


def test_error_in_flow_or_callback_does_not_affect_other_flows(
    transport: DefaultTransport, caplog: pytest.LogCaptureFixture
) -> None:
    """One scheduler renews all leases, so it must survive such errors."""

    def failing_flow() -> Flow[None]:
        yield FlowStep(wake_at=monotonic())
        raise ZeroDivisionError

    def failing_callback(_result: Any, _error: BaseException | None) -> None:
        raise KeyError("receiver")

    def healthy_flow() -> Flow[str]:
        yield FlowStep(wake_at=monotonic() + 0.02)
        return "sound"

    scheduler = FlowScheduler(transport)
    failure_recorder = FlowResultRecorder(expected_count=1)
    recorder = FlowResultRecorder(expected_count=1)
    with run_in_background(scheduler), caplog.at_level(logging.ERROR, logger="palclient"):
        scheduler.submit(failing_flow(), failure_recorder)
        scheduler.submit(failing_flow(), failing_callback)
        scheduler.submit(healthy_flow(), recorder)
        [(_, error)] = failure_recorder.wait()
        assert isinstance(error, ZeroDivisionError)
        assert recorder.wait() == [("sound", None)]
    assert "receiver" in caplog.text


def test_wake_resumes_scheduled_flow_before_its_timer(transport: DefaultTransport) -> None:
    """The renewal flow is woken like this when a new lease is added."""
    flow_started = threading.Event()

    def flow() -> Flow[FlowEvent]:
        flow_started.set()
        return (yield FlowStep(wake_at=monotonic() + LONG_TIMEOUT_S))

    scheduler = FlowScheduler(transport)
    recorder = FlowResultRecorder(expected_count=1)
    with run_in_background(scheduler):
        driver = scheduler.submit(flow(), recorder)
        assert flow_started.wait(TIMEOUT_S)
        driver.wake()
        [(result, _)] = recorder.wait()
        assert isinstance(result, TimerFired)


def test_scheduler_accepts_flows_before_start_but_not_after_stop(
    transport: DefaultTransport,
) -> None:
    scheduler = FlowScheduler(transport)
    early_recorder = FlowResultRecorder(expected_count=1)
    late_recorder = FlowResultRecorder(expected_count=1)
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        scheduler.submit(single_request_flow(lambda: request_to(server)), early_recorder)
        with run_in_background(scheduler):
            [(result, _)] = early_recorder.wait()
            assert isinstance(result, HttpResponse)

        scheduler.submit(single_request_flow(lambda: request_to(server)), late_recorder)
        [(_, error)] = late_recorder.wait()
        assert isinstance(error, ClientClosed)


def test_scheduler_reports_late_wakeup_before_resuming_flows(transport: DefaultTransport) -> None:
    """After a suspension, ``on_late`` must get the delay before any flow continues.

    Waking over 2 s late means that the machine was suspended. Here the clock jumps an hour.
    """
    order: list[str] = []
    flow_started = threading.Event()
    slept_s = [0.0]

    def clock() -> float:
        return monotonic() + slept_s[0]

    def flow() -> Flow[None]:
        flow_started.set()
        yield FlowStep(wake_at=clock() + LONG_TIMEOUT_S)
        order.append("flow")

    scheduler = FlowScheduler(
        transport, on_late=lambda late_s: order.append(f"late: {late_s > 3000}"), clock=clock
    )
    recorder = FlowResultRecorder(expected_count=1)
    with run_in_background(scheduler):
        driver = scheduler.submit(flow(), recorder)
        assert flow_started.wait(TIMEOUT_S)
        slept_s[0] = 3600.0
        driver.wake()
        recorder.wait()
    assert order == ["late: True", "flow"]


def test_refused_request_yields_failure_event_while_other_flow_succeeds(
    transport: DefaultTransport,
) -> None:
    scheduler = FlowScheduler(transport)
    recorder = FlowResultRecorder(expected_count=2)
    with (
        faulty_servers.closed_port() as port,
        faulty_servers.StubServer(faulty_servers.responds_ok) as healthy_server,
        run_in_background(scheduler),
    ):
        refused_request = request_to(healthy_server)._replace(
            endpoint=Endpoint(host="127.0.0.1", port=port)
        )
        scheduler.submit(single_request_flow(lambda: refused_request), recorder)
        scheduler.submit(single_request_flow(lambda: request_to(healthy_server)), recorder)
        assert {type(result) for result, _ in recorder.wait()} == {HttpResponse, RequestFailure}
