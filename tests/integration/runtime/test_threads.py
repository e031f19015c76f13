"""Test the thread runner: flows on the caller's thread and on a loop's, over real sockets."""

from __future__ import annotations

import _thread
import logging
import select
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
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

LONG_S = 20.0  # a deadline that no test reaches
JOIN_S = 5.0


def call_to(server: faulty_servers.StubServer, request_id: int = 0) -> PendingRequest:
    """Build a call with distant deadlines."""
    now = monotonic()
    request = HttpRequest(method="GET", target=f"/{request_id}")
    endpoint = Endpoint(host="127.0.0.1", port=server.port)
    return PendingRequest(
        id=request_id,
        node=0,
        endpoint=endpoint,
        request=request,
        connect_deadline=now + LONG_S,
        response_deadline=now + LONG_S,
    )


@pytest.fixture
def transport() -> Iterator[DefaultTransport]:
    """Yield a transport that must own nothing once closed."""
    transport = DefaultTransport()
    yield transport
    transport.close()
    wait_until(lambda: not transport.connections._all, "all connections are closed")


# ----------------------------------------------------------------------------------------- one flow


def test_a_flow_without_calls_returns_its_result(transport: DefaultTransport) -> None:
    """Contract of a runner: a flow returns its result."""

    def flow(calls: Iterable[PendingRequest]) -> Flow[str]:
        for call in calls:
            yield FlowStep(start=(call,))
        return "done"

    assert run(flow(()), transport) == "done"


def test_a_flow_that_raises_leaves_no_call_open(
    transport: DefaultTransport,
) -> None:
    """Contract of a runner: the end of a flow cancels its remaining calls."""
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[None]:
            yield FlowStep(start=(call_to(server),), wake_at=monotonic() + 0.05)
            raise PalError("no")

        with pytest.raises(PalError, match="no"):
            run(flow(), transport)
        wait_until(lambda: not transport.connections._all, "all connections are closed")


def test_the_first_finished_call_resumes_the_flow_and_the_others_continue(
    transport: DefaultTransport,
) -> None:
    """Contract of a runner: one event at a time, each with the id of its call."""
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent,
        faulty_servers.StubServer(faulty_servers.responds_ok) as good,
    ):

        def flow() -> Flow[list[FlowEvent]]:
            events = [(yield FlowStep(start=(call_to(silent, 1), call_to(good, 2))))]
            events.append((yield FlowStep(start=(call_to(good, 3), call_to(good, 4)))))
            events.append((yield FlowStep()))
            return events

        events = run(flow(), transport)
        first, *others = [isinstance(event, HttpResponse) and event.request_id for event in events]
        assert first == 2
        assert sorted(others) == [3, 4]


def test_one_thread_runs_calls_concurrently(transport: DefaultTransport) -> None:
    """Start three servers that reply only after all three have a request."""
    meeting = threading.Barrier(3)

    def waits_for_the_others(visit: faulty_servers.StubConnection) -> None:
        while visit.read_request():
            meeting.wait(JOIN_S)
            visit.send(faulty_servers.OK_RESPONSE)

    with faulty_servers.StubServer(waits_for_the_others) as server:

        def flow() -> Flow[set[int]]:
            event = yield FlowStep(start=tuple(call_to(server, n) for n in range(3)))
            ended = set()
            for _ in range(3):
                assert isinstance(event, HttpResponse)
                ended.add(event.request_id)
                event = yield FlowStep(wake_at=monotonic() if len(ended) == 3 else None)
            return ended

        assert run(flow(), transport) == {0, 1, 2}


def test_wake_at_works_during_a_call_and_a_cancelled_call_has_no_event(
    transport: DefaultTransport,
) -> None:
    """``TimerFired`` arrives at ``wake_at``; a cancelled call produces no event."""
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[list[FlowEvent]]:
            began = monotonic()
            events = [(yield FlowStep(start=(call_to(server),), wake_at=began + 0.03))]
            server.request_received.wait(JOIN_S)
            events.append((yield FlowStep(cancel=(0,), wake_at=began + 0.06)))
            assert server.client_disconnected.wait(JOIN_S)
            events.append(
                (yield FlowStep(cancel=(0,), wake_at=began + 0.07))
            )  # a repeated cancel has no effect
            assert [
                event.now >= began + after
                for event, after in zip(events, (0.03, 0.06, 0.07), strict=True)
            ] == [True] * 3
            return events

        assert [type(event) for event in run(flow(), transport)] == [TimerFired] * 3


def test_another_thread_can_wake_a_task(transport: DefaultTransport) -> None:
    """Contract of a runner: ``TimerFired`` also after a wake from another thread."""
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:

        def flow() -> Flow[FlowEvent]:
            return (yield FlowStep(start=(call_to(server),)))

        caller = BlockingFlowHandle()
        task = FlowDriver(flow(), transport, caller.wakeup)

        def wake_when_asked() -> None:
            server.request_received.wait(JOIN_S)
            task.wake()

        threading.Thread(target=wake_when_asked).start()
        assert isinstance(drive(task, caller), TimerFired)


def test_ctrl_c_during_a_wait_closes_the_connections_and_the_flow(
    transport: DefaultTransport,
) -> None:
    """Ctrl-C during a checkout returns the seat; first, every pending call is closed."""
    closed = []

    def interrupts(visit: faulty_servers.StubConnection) -> None:
        visit.read_request()
        _thread.interrupt_main()
        visit.wait_for_disconnect()

    with faulty_servers.StubServer(interrupts) as server:

        def flow() -> Flow[FlowEvent]:
            try:
                return (yield FlowStep(start=(call_to(server),)))
            finally:
                closed.append(True)

        with pytest.raises(KeyboardInterrupt):
            run(flow(), transport)
        assert closed
        wait_until(lambda: not transport.connections._all, "all connections are closed")
        assert server.client_disconnected.wait(JOIN_S)


def test_a_finished_name_lookup_ends_the_wait() -> None:
    """The lookup runs on another thread, and its end must wake the wait immediately."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        transport = DefaultTransport(
            resolve=lambda _host, _flags: ((socket.AF_INET, ("127.0.0.1", 0)),)
        )

        def flow() -> Flow[FlowEvent]:
            call = call_to(server)
            endpoint = Endpoint(host="lic1.example", port=server.port)
            return (
                yield FlowStep(
                    start=(
                        PendingRequest(
                            id=0,
                            node=0,
                            endpoint=endpoint,
                            request=call.request,
                            connect_deadline=call.connect_deadline,
                            response_deadline=call.response_deadline,
                        ),
                    )
                )
            )

        assert isinstance(run(flow(), transport), HttpResponse)
        transport.close()


@pytest.mark.parametrize("kind", [ThreadWaker, SocketWaker])
@pytest.mark.parametrize("has_poll", [True, False])
def test_a_nudge_ends_a_wait_also_if_it_comes_first(kind, has_poll, monkeypatch):
    """Windows has no ``poll``, and eventlet removes it."""
    if not has_poll:
        monkeypatch.delattr(select, "poll", raising=False)
    wakeup = kind()
    for is_early in (True, False, True):
        waiter = threading.Thread(target=wakeup.wait, args=(3600,), daemon=True)
        for step in (
            (wakeup.notify, wakeup.notify, waiter.start)
            if is_early
            else (waiter.start, wakeup.notify)
        ):
            step()
        waiter.join(LONG_S)
        assert not waiter.is_alive()
    wakeup.close()
    wakeup.notify()


# --------------------------------------------------------------------------------------- many flows


class Ends:
    """Record the calls of ``on_done``."""

    def __init__(self, expected: int) -> None:
        self.results: list[tuple[Any, BaseException | None]] = []
        self.threads: set[str] = set()
        self._expected = expected
        self._is_complete = threading.Event()

    def __call__(self, result: Any, error: BaseException | None) -> None:
        """Record the end of a flow."""
        self.results.append((result, error))
        self.threads.add(threading.current_thread().name)
        if len(self.results) == self._expected:
            self._is_complete.set()

    def wait(self) -> list[tuple[Any, BaseException | None]]:
        """Wait for all ends and return them."""
        assert self._is_complete.wait(JOIN_S), self.results
        return self.results


@contextmanager
def running(loop: FlowScheduler) -> Iterator[None]:
    """Run the loop on its own thread for the duration of the block."""
    thread = threading.Thread(target=loop.run, name="the-loop", daemon=True)
    thread.start()
    try:
        yield
    finally:
        loop.stop()
        thread.join(JOIN_S)
        assert not thread.is_alive()


def single(make_call: Callable[[], PendingRequest]) -> Flow[FlowEvent]:
    """Run one call and return its end."""
    return (yield FlowStep(start=(make_call(),)))


def test_a_loop_drives_many_flows_and_a_silent_node_delays_none_of_them(
    transport: DefaultTransport,
) -> None:
    """A dead node must not delay any lease."""
    loop, ends, never = FlowScheduler(transport), Ends(50), Ends(1)
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent,
        faulty_servers.StubServer(faulty_servers.responds_ok) as good,
    ):
        with running(loop):
            loop.submit(single(lambda: call_to(silent)), never)
            for n in range(50):
                loop.submit(single(lambda n=n: call_to(good, n)), ends)  # type: ignore[misc]
            assert sorted(result.request_id for result, _ in ends.wait()) == list(range(50))
        assert ends.threads == {"the-loop"}
        [(result, error)] = never.wait()
        assert result is None
        assert isinstance(error, ClientClosed)


def test_a_failed_flow_is_reported_to_its_submitter_only(
    transport: DefaultTransport, caplog: pytest.LogCaptureFixture
) -> None:
    """An error in one flow or its callback must not end the renewals of other leases."""

    def breaks() -> Flow[None]:
        yield FlowStep(wake_at=monotonic())
        raise ZeroDivisionError

    def raises(_result: Any, _error: BaseException | None) -> None:
        raise KeyError("receiver")

    def sound() -> Flow[str]:
        yield FlowStep(wake_at=monotonic() + 0.02)
        return "sound"

    loop, broken, ends = FlowScheduler(transport), Ends(1), Ends(1)
    with running(loop), caplog.at_level(logging.ERROR, logger="palclient"):
        loop.submit(breaks(), broken)
        loop.submit(breaks(), raises)
        loop.submit(sound(), ends)
        assert isinstance(broken.wait()[0][1], ZeroDivisionError)
        assert ends.wait() == [("sound", None)]
    assert "receiver" in caplog.text


def test_a_loop_can_wake_a_flow_before_wake_at(transport: DefaultTransport) -> None:
    """``TimerFired`` arrives before ``wake_at`` if a new lease needs renewal."""
    waits = threading.Event()

    def flow() -> Flow[FlowEvent]:
        waits.set()
        return (yield FlowStep(wake_at=monotonic() + LONG_S))

    loop, ends = FlowScheduler(transport), Ends(1)
    with running(loop):
        task = loop.submit(flow(), ends)
        assert waits.wait(JOIN_S)
        task.wake()
        assert isinstance(ends.wait()[0][0], TimerFired)


def test_flows_can_be_submitted_before_the_loop_runs_but_not_after_its_end(
    transport: DefaultTransport,
) -> None:
    """``on_done`` is called exactly once for each flow."""
    loop, before, after = FlowScheduler(transport), Ends(1), Ends(1)
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        loop.submit(single(lambda: call_to(server)), before)
        with running(loop):
            assert isinstance(before.wait()[0][0], HttpResponse)
        loop.submit(single(lambda: call_to(server)), after)
        assert isinstance(after.wait()[0][1], ClientClosed)


def test_a_loop_reports_a_late_wakeup(transport: DefaultTransport) -> None:
    """Waking more than 2 s late means that the machine slept.

    This is reported before any flow resumes.
    """
    order: list[str] = []
    waits, slept_s = threading.Event(), [0.0]

    def clock() -> float:
        return monotonic() + slept_s[0]

    def flow() -> Flow[None]:
        waits.set()
        yield FlowStep(wake_at=clock() + LONG_S)
        order.append("flow")

    loop, ends = (
        FlowScheduler(
            transport, on_late=lambda late_s: order.append(f"late: {late_s > 3000}"), clock=clock
        ),
        Ends(1),
    )
    with running(loop):
        task = loop.submit(flow(), ends)
        assert waits.wait(JOIN_S)
        slept_s[0] = 3600.0
        task.wake()
        ends.wait()
    assert order == ["late: True", "flow"]


def test_failed_is_an_event(transport: DefaultTransport) -> None:
    """A failed call does not end the flow's wait for the others."""
    loop, ends = FlowScheduler(transport), Ends(2)
    with (
        faulty_servers.closed_port() as port,
        faulty_servers.StubServer(faulty_servers.responds_ok) as good,
        running(loop),
    ):
        dead = replace(call_to(good), endpoint=Endpoint(host="127.0.0.1", port=port))
        loop.submit(single(lambda: dead), ends)
        loop.submit(single(lambda: call_to(good)), ends)
        assert {type(result) for result, _ in ends.wait()} == {HttpResponse, RequestFailure}
