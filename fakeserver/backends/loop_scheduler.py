"""Run several event loops in turns on one thread. A suspended loop gets no turns.

With a thread for each of three nodes, the threads would compete for the interpreter lock. On one
shared loop, no node could be frozen or killed alone. A suspended loop behaves like a process after
SIGSTOP: the kernel accepts connections, and nothing answers.
"""

from __future__ import annotations

import asyncio
import logging
import selectors
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any

from fakeserver.runtime.clock import now_s
from palclient.platforms.loops import RESOLUTION_S, fire_timers_on_time
from palserver.model.timing import NEVER

WaitSelector: type[selectors.BaseSelector] = getattr(
    selectors, "PollSelector", selectors.SelectSelector
)
"""Windows has no poll(). On other systems, select() fails for descriptors above 1023."""

# Epoll and kqueue objects can be polled themselves.
CAN_NEST_SELECTORS = hasattr(selectors.DefaultSelector, "fileno")
CLOSE_TIMEOUT_S = 5.0  # usually takes a millisecond

log = logging.getLogger("fakeserver")


class OneShotEvent:
    """An event that is set once, with a value, and can be awaited by several threads.

    An interrupted wait leaves no lock behind. That can happen with an Event or a Future.
    """

    def __init__(self) -> None:
        self._locked_until_set = threading.Lock()
        self._locked_until_set.acquire()
        self.is_set = False
        self.value: Any = None

    def set(self, value: object = None) -> None:
        """Set the event. Later calls have no effect."""
        if not self.is_set:
            self.value, self.is_set = value, True
            self._locked_until_set.release()

    def wait(self, timeout_s: float) -> bool:
        """Wait up to ``limit_s`` seconds. Return whether the event is set."""
        if not self.is_set and self._locked_until_set.acquire(timeout=timeout_s):
            self._locked_until_set.release()  # wakes the next waiting thread
        return self.is_set


class NonBlockingSelector(selectors.DefaultSelector):
    """The selector of a loop that runs in turns. During a turn it does not wait.

    ``idle_s`` is the time that it would have waited; None for no limit.
    """

    def __init__(self) -> None:
        super().__init__()
        self.idle_s: float | None = 0.0
        self.stop_loop: Callable[[], None] | None = None

    def list_descriptors(self) -> list[tuple[int, int]]:
        """Return the descriptors and event masks that the scheduler must wait for."""
        if sys.platform != "win32" and CAN_NEST_SELECTORS:
            return [(self.fileno(), selectors.EVENT_READ)]
        return [(key.fd, key.events) for key in self.get_map().values()]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Select without waiting during a turn, and as usual otherwise."""
        if self.stop_loop is None:
            return super().select(timeout)
        self.stop_loop()
        found = super().select(0)
        # Asyncio runs timers within the clock resolution in this turn.
        is_busy = found or (timeout is not None and timeout <= RESOLUTION_S)
        self.idle_s = 0.0 if is_busy else timeout
        return found


class SingleStepEventLoop(asyncio.SelectorEventLoop):
    """An asyncio event loop that can run one turn at a time.

    During a turn its clock stands still, so that the timers due are known at the start. It reads
    ``now_s``, since asyncio's own clock stops when a test freezes the time.
    """

    def __init__(self) -> None:
        self.step_selector = NonBlockingSelector()
        self._step_started_s: float | None = None
        super().__init__(self.step_selector)
        fire_timers_on_time(self)

    def time(self) -> float:
        """Return the loop's time; during a turn, the time of its start."""
        return now_s() if self._step_started_s is None else self._step_started_s

    def step(self) -> float | None:
        """Run what is due now. Return the seconds until the next timer, or None."""
        self._step_started_s = now_s()
        self.step_selector.stop_loop = self.stop
        try:
            self.run_forever()
        finally:
            self._step_started_s = self.step_selector.stop_loop = None
        return self.step_selector.idle_s


class ScheduledLoop:
    """One loop of a ``LoopScheduler``. It runs ``main`` to its end, and is then closed.

    ``when_ended`` is called with the exception of ``main``, or None.
    """

    def __init__(
        self,
        main: Callable[[], Coroutine[Any, Any, None]],
        on_exit: Callable[[Exception | None], object],
    ) -> None:
        self.loop = SingleStepEventLoop()
        self.is_suspended = False
        self.next_step_s = 0.0  # now_s() of the next turn, if no event comes before
        self._runner = asyncio.Runner(loop_factory=lambda: self.loop)
        self._runner.get_loop()  # otherwise ``close`` would not close the loop
        self._main = main
        self._on_exit = on_exit
        self._task: asyncio.Task[None] | None = None

    def step(self) -> bool:
        """Run what is due now. Return whether ``main`` still runs."""
        if self._task is None:
            self._task = self.loop.create_task(self._main(), name="main")
        idle_s = self.loop.step()
        self.next_step_s = NEVER if idle_s is None else now_s() + idle_s
        return not self._task.done()

    def suspend(self, held: OneShotEvent) -> None:
        """Suspend the loop. ``held`` is set when no turn is in progress."""
        self.is_suspended = True
        held.set()

    def resume(self) -> None:
        """Resume the loop. The next turn comes at once, even if nothing is due."""
        self.is_suspended, self.next_step_s = False, 0.0

    def close(self) -> None:
        """Close the loop."""
        task = self._task
        has_result = task is not None and task.done() and not task.cancelled()
        error = task.exception() if task is not None and has_result else None
        self._runner.close()
        self._on_exit(error if isinstance(error, Exception) else None)


class LoopScheduler:
    """One thread, from ``start`` to ``close``, and the loops that run on it in turns.

    All methods are thread-safe. Only ``wait`` and ``close`` block.
    """

    def __init__(self) -> None:
        self._callbacks: deque[Callable[[], object]] = deque()
        self._loops: list[ScheduledLoop] = []
        self._is_closing = self.is_closed = False
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_reader.setblocking(False)
        self._wake_writer.setblocking(False)
        self._create_selector([])
        self._thread = threading.Thread(target=self._run, name="fakeserver nodes", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def add(self, scheduled: ScheduledLoop) -> None:
        """Add a loop. Call ``wake`` next."""
        self.enqueue(lambda: self._loops.append(scheduled))

    def call_soon(self, function: Callable[[], object]) -> None:
        """Run a function on the thread, before the next turn of any loop."""
        self.enqueue(function)
        self.wake()

    def enqueue(self, function: Callable[[], object]) -> None:
        """Queue a function. Call ``wake`` next, once for several functions, because it is slow."""
        self._callbacks.append(function)

    def wake(self) -> None:
        """Wake the thread if functions are queued."""
        if self.is_closed:
            self._run_callbacks()
        elif self._callbacks:
            with suppress(OSError):  # the buffer is full, so the thread will wake
                self._wake_writer.send(b"!")

    def wait(self, event: OneShotEvent, timeout_s: float) -> bool:
        """Wait up to ``limit_s`` seconds for an event. Return whether it is set.

        On the scheduler's own thread this does not wait, because nothing could set the event.
        """
        return event.is_set if threading.current_thread() is self._thread else event.wait(timeout_s)

    def close(self) -> None:
        """Stop the thread and close all loops."""
        self.call_soon(self._begin_close)
        if self._thread.ident is not None and threading.current_thread() is not self._thread:
            self._thread.join(CLOSE_TIMEOUT_S)

    # --- on the thread ----------------------------------------------------------------------------

    def _begin_close(self) -> None:
        self._is_closing = True

    def _run(self) -> None:
        try:
            while not self._is_closing:
                self._run_once()
        finally:
            for scheduled in self._loops:
                scheduled.close()
            self.is_closed = True
            self._run_callbacks()
            self._selector.close()
            self._wake_reader.close()
            self._wake_writer.close()

    def _run_once(self) -> None:
        up = [scheduled for scheduled in self._loops if not scheduled.is_suspended]
        due_s = min((scheduled.next_step_s for scheduled in up), default=NEVER)
        ready = self._wait_for_io(up, None if due_s == NEVER else max(due_s - now_s(), 0.0))
        self._run_callbacks()
        for scheduled in up:
            if (
                not scheduled.is_suspended
                and (scheduled in ready or scheduled.next_step_s <= now_s())
                and not scheduled.step()
            ):
                self._loops.remove(scheduled)
                scheduled.close()

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                self._callbacks.popleft()()
            except Exception:  # a defect of this package; the other nodes must continue
                log.exception("a queued function failed")

    def _wait_for_io(
        self, loops: Iterable[ScheduledLoop], limit_s: float | None
    ) -> set[ScheduledLoop]:
        """Wait for input of these loops, or a queued function. Return the loops with input."""
        watched = [
            (descriptor, events, scheduled)
            for scheduled in loops
            for descriptor, events in scheduled.loop.step_selector.list_descriptors()
        ]
        if watched != self._registrations:
            self._selector.close()
            self._create_selector(watched)
        ready = {key.data for key, _ in self._selector.select(limit_s)}
        if None in ready:
            ready.remove(None)
            with suppress(OSError):
                self._wake_reader.recv(4096)
        return ready

    def _create_selector(self, watched: list[tuple[int, int, ScheduledLoop]]) -> None:
        self._registrations = watched
        self._selector = WaitSelector()
        self._selector.register(self._wake_reader, selectors.EVENT_READ)
        for descriptor, events, scheduled in watched:
            self._selector.register(descriptor, events, scheduled)
