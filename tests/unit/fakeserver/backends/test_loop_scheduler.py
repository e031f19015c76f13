"""LoopScheduler, which steps several event loops on one thread."""

from __future__ import annotations

import asyncio
import selectors
import socket
import sys
import threading
import time
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from types import FrameType
from typing import Any

import pytest

from fakeserver.backends import loop_scheduler
from fakeserver.backends.loop_scheduler import (
    LoopScheduler,
    OneShotEvent,
    ScheduledEventLoop,
    SingleStepEventLoop,
)

TIMEOUT_S = 10.0


class BackgroundEventLoop:
    """Runs ``main`` in a new event loop on the scheduler, and controls it from the test thread."""

    def __init__(self, scheduler: LoopScheduler, main: Coroutine[Any, Any, None]) -> None:
        self.scheduler = scheduler
        self.closed = threading.Event()
        self.error: Exception | None = None
        self.scheduled = ScheduledEventLoop(lambda: main, self._on_close)
        scheduler.add(self.scheduled)
        scheduler.wake()

    def _on_close(self, error: Exception | None) -> None:
        self.error = error
        self.closed.set()

    def wait(self) -> None:
        """Wait until the loop is closed."""
        assert self.closed.wait(TIMEOUT_S)

    def suspend(self) -> None:
        """Suspend the loop, and wait until it is suspended."""
        suspended = loop_scheduler.OneShotEvent()
        self.scheduler.call_soon(partial(self.scheduled.suspend, suspended))
        assert suspended.wait(TIMEOUT_S)


@contextmanager
def running_scheduler() -> Iterator[LoopScheduler]:
    """Run a scheduler, and check afterwards that it leaked no thread."""
    initial_thread_count = threading.active_count()
    scheduler = LoopScheduler()
    scheduler.start()
    try:
        yield scheduler
    finally:
        scheduler.close()
    assert threading.active_count() <= initial_thread_count  # Other tests' threads may have exited.


@pytest.fixture(params=["nested", "flat"])
def selector_mode(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run with nested selectors, and with one ``select`` over all sockets as on Windows."""
    if request.param == "flat":
        monkeypatch.setattr(loop_scheduler, "CAN_NEST_SELECTORS", False)
        monkeypatch.setattr(loop_scheduler, "WaitSelector", selectors.SelectSelector)


@pytest.mark.usefixtures("selector_mode")
def test_client_and_server_loops_communicate_on_one_thread() -> None:
    """The scheduler must wake each loop for timers, sockets and calls from other threads."""
    address: list[Any] = []
    thread_ids: set[int] = set()
    listening = threading.Event()
    responses: list[bytes] = []

    async def echo_one_line_in_upper_case() -> None:
        """Publish the listening address, serve one client, and record the thread that served it."""
        responded = asyncio.Event()

        async def handle_client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            thread_ids.add(threading.get_ident())
            writer.write((await reader.readline()).upper())
            writer.close()
            responded.set()

        server = await asyncio.start_server(handle_client, "127.0.0.1", 0)
        address.append(server.sockets[0].getsockname())
        listening.set()
        await responded.wait()
        server.close()

    async def send_request() -> None:
        await asyncio.to_thread(listening.wait, TIMEOUT_S)
        reader, writer = await asyncio.open_connection(*address[0][:2])
        thread_ids.add(threading.get_ident())
        await asyncio.sleep(0.001)
        writer.write(b"hello\n")
        responses.append(await reader.readline())
        writer.close()

    with running_scheduler() as scheduler:
        loops = [
            BackgroundEventLoop(scheduler, echo_one_line_in_upper_case()),
            BackgroundEventLoop(scheduler, send_request()),
        ]
        for loop in loops:
            loop.wait()
    assert responses == [b"HELLO\n"]
    assert len(thread_ids) == 1
    assert [loop.error for loop in loops] == [None, None]


@pytest.mark.usefixtures("selector_mode")
def test_suspended_loop_defers_input_and_callbacks_until_resumed() -> None:
    """The suspended loop gets socket data ("late") and a callback ("called") while another runs."""
    calls: list[str] = []
    receiver, sender = socket.socketpair()
    receiver.setblocking(False)

    async def receive_or_sleep(name: str) -> None:
        """Record socket input in the loop named "held". In any other, sleep and record the name."""
        if name == "held":
            calls.append((await asyncio.get_running_loop().sock_recv(receiver, 10)).decode())
        else:
            await asyncio.sleep(0.01)
            calls.append(name)

    with receiver, sender, running_scheduler() as scheduler:
        suspended_loop = BackgroundEventLoop(scheduler, receive_or_sleep("held"))
        suspended_loop.suspend()
        sender.send(b"late")
        suspended_loop.scheduled.loop.call_soon_threadsafe(calls.append, "called")

        # Another loop runs to completion, while the suspended one handles nothing.
        running_loop = BackgroundEventLoop(scheduler, receive_or_sleep("other"))
        running_loop.wait()
        assert calls == ["other"]

        scheduler.call_soon(suspended_loop.scheduled.resume)
        suspended_loop.wait()
    assert sorted(calls) == ["called", "late", "other"]


def test_step_runs_due_callbacks_and_returns_time_until_next() -> None:
    loop = SingleStepEventLoop()
    calls: list[str] = []
    try:
        # None means that nothing is scheduled.
        assert loop.step() is None

        # A callback that is scheduled during a step runs in the next one.
        loop.call_soon(lambda: loop.call_soon(calls.append, "soon"))
        assert loop.step() == 0.0
        assert calls == []
        assert loop.step() == 0.0
        assert calls == ["soon"]
        assert loop.step() is None

        timer = loop.call_later(60.0, calls.append, "later")
        idle_s = loop.step()
        assert idle_s is not None
        assert timer.when() - loop.time() <= idle_s <= 60.0

        loop.call_at(loop.time() - 1.0, calls.append, "overdue")
        loop.step()
        assert calls == ["soon", "overdue"]

        # The loop still works as an ordinary event loop.
        assert loop.run_until_complete(asyncio.sleep(0, "as any loop")) == "as any loop"
    finally:
        loop.close()


def test_loop_time_is_constant_within_step() -> None:
    """Otherwise a timer could become due between computing the timeout and waiting."""
    loop = SingleStepEventLoop()
    timestamps: list[float] = []
    try:
        for _ in range(2):
            loop.call_soon(lambda: timestamps.append(loop.time()))
            loop.call_soon(time.sleep, 0.04)  # Longer than any clock's resolution.
        loop.step()
        assert timestamps[0] == timestamps[1] < loop.time()
    finally:
        loop.close()


def test_busy_loop_suspends_and_resumes_immediately() -> None:
    """Even a loop that always has work must stop when suspended, and continue when resumed."""
    steps: list[int] = []
    steps_at_suspend: list[int] = []
    started = threading.Event()

    async def spin_until_resumed() -> None:
        started.set()
        while not steps_at_suspend or len(steps) == steps_at_suspend[0]:
            steps.append(1)
            await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        loop = BackgroundEventLoop(scheduler, spin_until_resumed())
        assert started.wait(TIMEOUT_S)

        # Block the scheduler, so that it suspends the loop and counts its steps in one batch.
        queued = threading.Event()
        scheduler.call_soon(lambda: queued.wait(TIMEOUT_S))
        suspended = loop_scheduler.OneShotEvent()
        scheduler.call_soon(partial(loop.scheduled.suspend, suspended))
        scheduler.call_soon(lambda: steps_at_suspend.append(len(steps)))
        queued.set()
        assert suspended.wait(TIMEOUT_S)

        # The scheduler keeps running, but no longer steps the loop.
        for _ in range(3):
            callback_ran = threading.Event()
            scheduler.call_soon(callback_ran.set)
            assert callback_ran.wait(TIMEOUT_S)
        assert len(steps) == steps_at_suspend[0]

        # Resuming must step the loop even if no timer is due.
        scheduler.call_soon(lambda: setattr(loop.scheduled, "next_step_s", float("inf")))
        scheduler.call_soon(loop.scheduled.resume)
        loop.wait()
    assert loop.error is None


def test_input_for_suspended_loop_does_not_cause_busy_polling(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    select_calls: list[int] = []

    class CountingSelector(loop_scheduler.WaitSelector):
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            select_calls.append(1)
            return super().select(timeout)

    monkeypatch.setattr(loop_scheduler, "WaitSelector", CountingSelector)
    started = threading.Event()
    receiver, sender = socket.socketpair()
    receiver.setblocking(False)

    async def listen() -> None:
        started.set()
        await asyncio.get_running_loop().sock_recv(receiver, 10)

    with receiver, sender, running_scheduler() as scheduler:
        suspended_loop = BackgroundEventLoop(scheduler, listen())
        assert started.wait(TIMEOUT_S)
        suspended_loop.suspend()
        sender.send(b"late")
        BackgroundEventLoop(scheduler, asyncio.sleep(0.05)).wait()
        # Busy polling for those 50 ms would take far more calls.
        assert len(select_calls) < 50

        scheduler.call_soon(suspended_loop.scheduled.resume)
        suspended_loop.wait()


def test_exception_is_reported_and_stops_only_its_loop() -> None:

    async def fail() -> None:
        raise LookupError("lost")

    async def succeed() -> None:
        await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        failed_loop = BackgroundEventLoop(scheduler, fail())
        failed_loop.wait()
        healthy_loop = BackgroundEventLoop(scheduler, succeed())
        healthy_loop.wait()
    assert isinstance(failed_loop.error, LookupError)
    assert healthy_loop.error is None


def test_exception_in_callback_is_logged_and_scheduler_continues(
    caplog: pytest.LogCaptureFixture,
) -> None:

    async def succeed() -> None:
        await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        scheduler.enqueue(lambda: 1 // 0)
        BackgroundEventLoop(scheduler, succeed()).wait()
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("interrupted_line", range(1, 4))
def test_interrupted_event_wait_does_not_deadlock(interrupted_line: int) -> None:
    """KeyboardInterrupt at any line of ``wait`` must not block the thread that sets the event."""
    event = OneShotEvent()
    line_counter = count(1)

    # A trace function that raises at the given executed line of ``wait``.
    def interrupt(frame: FrameType, kind: str, _argument: object) -> Any:
        if (
            frame.f_code is OneShotEvent.wait.__code__
            and kind == "line"
            and next(line_counter) == interrupted_line
        ):
            raise KeyboardInterrupt
        return interrupt

    setter = threading.Timer(0.02, event.set)
    setter.start()
    original_trace = sys.gettrace()
    sys.settrace(interrupt)
    try:
        with suppress(KeyboardInterrupt):
            event.wait(TIMEOUT_S)
    finally:
        sys.settrace(original_trace)

    setter.join(TIMEOUT_S)
    assert not setter.is_alive()
    assert event.wait(TIMEOUT_S)


def test_one_shot_event_wakes_all_waiters_and_keeps_first_value() -> None:
    event = OneShotEvent()
    assert not event.wait(0.0)
    with ThreadPoolExecutor(3) as pool:
        futures = [pool.submit(event.wait, TIMEOUT_S) for _ in range(3)]
        event.set("first")
        event.set("second")
        assert not wait(futures, timeout=TIMEOUT_S / 2).not_done
        assert [future.result() for future in futures] == [True] * 3
    assert event.wait(0.0) is True
    assert event.value == "first"


def test_wait_and_close_do_not_block_on_scheduler_thread(caplog: pytest.LogCaptureFixture) -> None:
    """The garbage collector may close a scheduler on any thread, including its own."""
    scheduler = LoopScheduler()
    scheduler.start()
    wait_results: list[bool] = []
    closed = OneShotEvent()

    # On the scheduler's own thread, wait for an event that is never set, then close.
    scheduler.enqueue(lambda: wait_results.append(scheduler.wait(OneShotEvent(), TIMEOUT_S)))
    scheduler.enqueue(scheduler.close)
    scheduler.call_soon(closed.set)

    assert closed.wait(TIMEOUT_S)
    scheduler._thread.join(TIMEOUT_S)
    assert wait_results == [False]
    assert scheduler.is_closed is True
    assert caplog.text == ""


def test_callbacks_queued_during_or_after_close_still_run() -> None:
    """Otherwise a command that is sent to a closing triad would never get a response."""
    calls: list[str] = []
    started = threading.Event()

    async def wait_until_canceled() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            scheduler.enqueue(lambda: calls.append("as it ends"))

    with running_scheduler() as scheduler:
        BackgroundEventLoop(scheduler, wait_until_canceled())
        assert started.wait(TIMEOUT_S)
    assert calls == ["as it ends"]

    scheduler.call_soon(lambda: calls.append("late"))
    assert calls == ["as it ends", "late"]


def test_timer_within_clock_resolution_is_due_immediately(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The resolution is 15 ms on Windows. asyncio runs such timers in the current iteration."""
    loop = SingleStepEventLoop()
    try:
        loop.call_later(1.0, lambda: None)
        monkeypatch.setattr(loop_scheduler, "RESOLUTION_S", 2.0)
        # step() returns the time that the scheduler may sleep.
        assert loop.step() == 0.0
    finally:
        loop.close()


def test_close_cancels_running_and_suspended_loops() -> None:
    canceled: list[str] = []

    async def wait_until_canceled(name: str) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            canceled.append(name)

    with running_scheduler() as scheduler:
        loops = [
            BackgroundEventLoop(scheduler, wait_until_canceled("held")),
            BackgroundEventLoop(scheduler, wait_until_canceled("free")),
        ]
        # Once a later loop has finished, the first two have started.
        started = threading.Event()
        BackgroundEventLoop(scheduler, set_event(started)).wait()
        loops[0].suspend()

    assert sorted(canceled) == ["free", "held"]
    assert all(loop.closed.is_set() for loop in loops)


async def set_event(event: threading.Event) -> None:
    event.set()
