"""Several event loops run in turns on one thread."""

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

from fakeserver.backends import loop_scheduler as module
from fakeserver.backends.loop_scheduler import (
    LoopScheduler,
    OneShotEvent,
    ScheduledEventLoop,
    SingleStepEventLoop,
)

LIMIT_S = 10.0


class RunningLoop:
    """A loop of a scheduler. It runs ``main``; ``ended`` is set when the loop is closed."""

    def __init__(self, scheduler: LoopScheduler, main: Coroutine[Any, Any, None]) -> None:
        self.scheduler = scheduler
        self.ended = threading.Event()
        self.error: Exception | None = None
        self.scheduled = ScheduledEventLoop(lambda: main, self._end)
        scheduler.add(self.scheduled)
        scheduler.wake()

    def _end(self, error: Exception | None) -> None:
        self.error = error
        self.ended.set()

    def wait(self) -> None:
        """Wait until the loop is closed."""
        assert self.ended.wait(LIMIT_S)

    def hold(self) -> None:
        """Suspend the loop, and wait until it is suspended."""
        held = module.OneShotEvent()
        self.scheduler.call_soon(partial(self.scheduled.suspend, held))
        assert held.wait(LIMIT_S)


@contextmanager
def running_scheduler() -> Iterator[LoopScheduler]:
    """A started scheduler. Its thread has ended on exit."""
    before = threading.active_count()
    scheduler = LoopScheduler()
    scheduler.start()
    try:
        yield scheduler
    finally:
        scheduler.close()
    assert threading.active_count() <= before  # daemon threads of other tests may end meanwhile


@pytest.fixture(params=["nested", "flat"])
def waiting(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both ways to poll the loops.

    Either each loop has one descriptor, or, as on Windows, all its descriptors are polled.
    """
    if request.param == "flat":
        monkeypatch.setattr(module, "CAN_NEST_SELECTORS", False)
        monkeypatch.setattr(module, "WaitSelector", selectors.SelectSelector)


@pytest.mark.usefixtures("waiting")
def test_loops_communicate_on_one_thread() -> None:
    """A server and its client run on two loops. Timers, sockets and other threads wake them."""
    address: list[Any] = []
    threads: set[int] = set()
    listening = threading.Event()
    results: list[bytes] = []

    async def serve() -> None:
        done = asyncio.Event()

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            threads.add(threading.get_ident())
            writer.write((await reader.readline()).upper())
            writer.close()
            done.set()

        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        address.append(server.sockets[0].getsockname())
        listening.set()
        await done.wait()
        server.close()

    async def ask() -> None:
        await asyncio.to_thread(listening.wait, LIMIT_S)
        reader, writer = await asyncio.open_connection(*address[0][:2])
        threads.add(threading.get_ident())
        await asyncio.sleep(0.001)
        writer.write(b"hello\n")
        results.append(await reader.readline())
        writer.close()

    with running_scheduler() as scheduler:
        parts = [RunningLoop(scheduler, serve()), RunningLoop(scheduler, ask())]
        for part in parts:
            part.wait()
    assert results == [b"HELLO\n"]
    assert len(threads) == 1
    assert [part.error for part in parts] == [None, None]


@pytest.mark.usefixtures("waiting")
def test_a_suspended_loop_does_nothing_while_the_others_run() -> None:
    """Data and calls are kept, and handled when the loop resumes."""
    calls: list[str] = []
    here, there = socket.socketpair()
    here.setblocking(False)

    async def listen(name: str) -> None:
        if name == "held":
            calls.append((await asyncio.get_running_loop().sock_recv(here, 10)).decode())
        else:
            await asyncio.sleep(0.01)
            calls.append(name)

    with here, there, running_scheduler() as scheduler:
        held = RunningLoop(scheduler, listen("held"))
        held.hold()
        there.send(b"late")
        held.scheduled.loop.call_soon_threadsafe(calls.append, "called")
        other = RunningLoop(scheduler, listen("other"))
        other.wait()
        assert calls == ["other"]
        scheduler.call_soon(held.scheduled.resume)
        held.wait()
    assert sorted(calls) == ["called", "late", "other"]


def test_a_turn_returns_the_time_until_the_next_timer() -> None:
    """A turn runs only what is due at its start. Overdue timers are not missed."""
    loop = SingleStepEventLoop()
    calls: list[str] = []
    try:
        assert loop.step() is None
        loop.call_soon(lambda: loop.call_soon(calls.append, "soon"))
        assert loop.step() == 0.0
        assert calls == []
        assert loop.step() == 0.0
        assert calls == ["soon"]
        assert loop.step() is None
        later = loop.call_later(60.0, calls.append, "later")
        idle_s = loop.step()
        assert idle_s is not None
        assert later.when() - loop.time() <= idle_s <= 60.0
        loop.call_at(loop.time() - 1.0, calls.append, "overdue")
        loop.step()
        assert calls == ["soon", "overdue"]
        assert loop.run_until_complete(asyncio.sleep(0, "as any loop")) == "as any loop"
    finally:
        loop.close()


def test_the_clock_stands_still_in_a_turn() -> None:
    """Otherwise a timer could become due between the calculation of the wait and the wait."""
    loop = SingleStepEventLoop()
    seen: list[float] = []
    try:
        for _ in range(2):
            loop.call_soon(lambda: seen.append(loop.time()))
            loop.call_soon(time.sleep, 0.04)  # more than a tick of any clock
        loop.step()
        assert seen[0] == seen[1] < loop.time()
    finally:
        loop.close()


def test_a_loop_is_suspended_at_once() -> None:
    """No further turn starts, even if one is due. A resumed loop gets a turn at once."""
    turns: list[int] = []
    seen: list[int] = []
    begun = threading.Event()

    async def run() -> None:
        begun.set()
        while not seen or len(turns) == seen[0]:
            turns.append(1)
            await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        part = RunningLoop(scheduler, run())
        assert begun.wait(LIMIT_S)
        queued = threading.Event()
        scheduler.call_soon(lambda: queued.wait(LIMIT_S))
        held = module.OneShotEvent()
        scheduler.call_soon(partial(part.scheduled.suspend, held))
        scheduler.call_soon(lambda: seen.append(len(turns)))
        queued.set()
        assert held.wait(LIMIT_S)
        for _ in range(3):
            fence = threading.Event()
            scheduler.call_soon(fence.set)
            assert fence.wait(LIMIT_S)
        assert len(turns) == seen[0]
        scheduler.call_soon(lambda: setattr(part.scheduled, "next_step_s", float("inf")))
        scheduler.call_soon(part.scheduled.resume)
        part.wait()
    assert part.error is None


def test_a_suspended_loop_does_not_wake_the_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Input for a suspended loop does not wake the thread."""
    waits: list[int] = []

    class Counting(module.WaitSelector):
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            waits.append(1)
            return super().select(timeout)

    monkeypatch.setattr(module, "WaitSelector", Counting)
    begun = threading.Event()
    here, there = socket.socketpair()
    here.setblocking(False)

    async def listen() -> None:
        begun.set()
        await asyncio.get_running_loop().sock_recv(here, 10)

    with here, there, running_scheduler() as scheduler:
        held = RunningLoop(scheduler, listen())
        assert begun.wait(LIMIT_S)
        held.hold()
        there.send(b"late")
        RunningLoop(scheduler, asyncio.sleep(0.05)).wait()
        assert len(waits) < 50
        scheduler.call_soon(held.scheduled.resume)
        held.wait()


def test_an_error_ends_only_its_own_loop_and_is_reported() -> None:
    """The other loops and the thread continue."""

    async def fail() -> None:
        raise LookupError("lost")

    async def last() -> None:
        await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        failed = RunningLoop(scheduler, fail())
        failed.wait()
        other = RunningLoop(scheduler, last())
        other.wait()
    assert isinstance(failed.error, LookupError)
    assert other.error is None


def test_an_error_in_a_queued_function_ends_no_loop(caplog: pytest.LogCaptureFixture) -> None:
    """The error is logged, and the next queued function runs."""

    async def last() -> None:
        await asyncio.sleep(0)

    with running_scheduler() as scheduler:
        scheduler.enqueue(lambda: 1 // 0)
        RunningLoop(scheduler, last()).wait()
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("line", range(1, 4))
def test_an_interrupted_wait_leaves_no_lock(line: int) -> None:
    """KeyboardInterrupt at any line of ``wait`` must not block the thread that sets the event."""
    shared = OneShotEvent()
    lines = count(1)

    def interrupt(frame: FrameType, kind: str, _argument: object) -> Any:
        if frame.f_code is OneShotEvent.wait.__code__ and kind == "line" and next(lines) == line:
            raise KeyboardInterrupt
        return interrupt

    setter = threading.Timer(0.02, shared.set)
    setter.start()
    before = sys.gettrace()
    sys.settrace(interrupt)
    try:
        with suppress(KeyboardInterrupt):
            shared.wait(LIMIT_S)
    finally:
        sys.settrace(before)
    setter.join(LIMIT_S)
    assert not setter.is_alive()
    assert shared.wait(LIMIT_S)


def test_an_event_is_set_once_and_wakes_all_threads() -> None:
    """Threads may wait before and after the event is set."""
    shared = OneShotEvent()
    assert not shared.wait(0.0)
    with ThreadPoolExecutor(3) as pool:
        results = [pool.submit(shared.wait, LIMIT_S) for _ in range(3)]
        shared.set("first")
        shared.set("second")
        assert not wait(results, timeout=LIMIT_S / 2).not_done
        assert [each.result() for each in results] == [True] * 3
    assert shared.wait(0.0) is True
    assert shared.value == "first"


def test_close_on_the_own_thread_does_not_wait(caplog: pytest.LogCaptureFixture) -> None:
    """The garbage collector may close a scheduler on any thread, including its own."""
    scheduler = LoopScheduler()
    scheduler.start()
    waited: list[bool] = []
    closed = OneShotEvent()
    scheduler.enqueue(lambda: waited.append(scheduler.wait(OneShotEvent(), LIMIT_S)))
    scheduler.enqueue(scheduler.close)
    scheduler.call_soon(closed.set)
    assert closed.wait(LIMIT_S)
    scheduler._thread.join(LIMIT_S)
    assert waited == [False]
    assert scheduler.is_closed is True
    assert caplog.text == ""


def test_functions_queued_after_the_end_run_on_wake() -> None:
    """A command that arrives while the triad is closed gets a reply."""
    calls: list[str] = []
    begun = threading.Event()

    async def stay() -> None:
        try:
            begun.set()
            await asyncio.Event().wait()
        finally:
            scheduler.enqueue(lambda: calls.append("as it ends"))

    with running_scheduler() as scheduler:
        RunningLoop(scheduler, stay())
        assert begun.wait(LIMIT_S)
    assert calls == ["as it ends"]
    scheduler.call_soon(lambda: calls.append("late"))
    assert calls == ["as it ends", "late"]


def test_a_timer_within_the_clock_resolution_is_not_delayed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The resolution is 15 ms on Windows. asyncio runs such timers in the current turn."""
    loop = SingleStepEventLoop()
    try:
        loop.call_later(1.0, lambda: None)
        monkeypatch.setattr(module, "RESOLUTION_S", 2.0)
        assert loop.step() == 0.0
    finally:
        loop.close()


def test_close_ends_all_loops_even_suspended_ones() -> None:
    """Tasks are cancelled, and their ``finally`` blocks run."""
    cleared: list[str] = []

    async def stay(name: str) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cleared.append(name)

    with running_scheduler() as scheduler:
        parts = [RunningLoop(scheduler, stay("held")), RunningLoop(scheduler, stay("free"))]
        begun = threading.Event()
        RunningLoop(scheduler, _set(begun)).wait()
        parts[0].hold()
    assert sorted(cleared) == ["free", "held"]
    assert all(part.ended.is_set() for part in parts)


async def _set(event: threading.Event) -> None:
    event.set()
