"""Interleave several event loops on one thread, one iteration (a "step") at a time.

With a thread per node, the nodes would contend for the GIL. With one shared loop, they could not be
frozen or killed individually. A suspended loop behaves like a process after SIGSTOP: the kernel
accepts connections, but nothing responds.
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
CLOSE_TIMEOUT_S = 5.0  # Closing usually takes a millisecond.

log = logging.getLogger("fakeserver")


class OneShotEvent:
    """An event that is set once and carries a value. Several threads can wait for it.

    Unlike with an Event or a Future, an interrupted wait cannot leave a lock held.
    """

    def __init__(self) -> None:
        self._locked_until_set = threading.Lock()
        self._locked_until_set.acquire()
        self.is_set = False
        self.value: Any = None

    def set(self, value: object = None) -> None:
        """Set the event. Later calls have no effect."""
        if not self.is_set:
            self.value = value
            self.is_set = True
            self._locked_until_set.release()

    def wait(self, timeout_s: float) -> bool:
        """Wait up to ``timeout_s`` seconds. Return whether the event is set."""
        if not self.is_set and self._locked_until_set.acquire(timeout=timeout_s):
            self._locked_until_set.release()  # Wake the next waiting thread.
        return self.is_set


class NonBlockingSelector(selectors.DefaultSelector):
    """A selector that does not block while its event loop is being stepped.

    ``idle_s`` is how long it would have blocked, or None for indefinitely.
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
        """Poll for I/O. During a step, also stop the loop after the current iteration."""
        if self.stop_loop is None:
            return super().select(timeout)
        self.stop_loop()
        ready = super().select(0)
        # asyncio treats timers within the clock resolution as already due.
        is_busy = ready or (timeout is not None and timeout <= RESOLUTION_S)
        self.idle_s = 0.0 if is_busy else timeout
        return ready


class SingleStepEventLoop(asyncio.SelectorEventLoop):
    """An asyncio event loop that can run one iteration at a time.

    Its clock is fixed during a step, so the set of due timers is known up front. It uses ``now_s``,
    because asyncio's clock stops when a test freezes time.
    """

    def __init__(self) -> None:
        self.step_selector = NonBlockingSelector()
        self._step_started_s: float | None = None
        super().__init__(self.step_selector)
        fire_timers_on_time(self)

    def time(self) -> float:
        """Return the current time, or the start time of the step in progress."""
        return now_s() if self._step_started_s is None else self._step_started_s

    def step(self) -> float | None:
        """Run one iteration. Return the seconds until the next timer, or None if there is none."""
        self._step_started_s = now_s()
        self.step_selector.stop_loop = self.stop
        try:
            self.run_forever()
        finally:
            self._step_started_s = self.step_selector.stop_loop = None
        return self.step_selector.idle_s


class ScheduledEventLoop:
    """An event loop that a ``LoopScheduler`` steps until ``main`` finishes, and then closes."""

    def __init__(
        self,
        main: Callable[[], Coroutine[Any, Any, None]],
        on_exit: Callable[[Exception | None], object],
    ) -> None:
        """Create a loop to run ``main``. ``on_exit`` receives its exception, or None on success."""
        self.loop = SingleStepEventLoop()
        self.is_suspended = False
        self.next_step_s = 0.0  # When the scheduler must next run the loop, even without I/O.
        self._runner = asyncio.Runner(loop_factory=lambda: self.loop)
        self._runner.get_loop()  # Initialize the runner, or it would not close the loop.
        self._main = main
        self._on_exit = on_exit
        self._task: asyncio.Task[None] | None = None

    def step(self) -> bool:
        """Run one iteration of the loop. Return whether ``main`` is still running."""
        if self._task is None:
            self._task = self.loop.create_task(self._main(), name="main")
        idle_s = self.loop.step()
        self.next_step_s = NEVER if idle_s is None else now_s() + idle_s
        return not self._task.done()

    def suspend(self, suspended: OneShotEvent) -> None:
        """Suspend the loop and set ``suspended``. Call this on the scheduler's thread."""
        self.is_suspended = True
        suspended.set()

    def resume(self) -> None:
        """Resume the loop, and schedule a step immediately."""
        self.is_suspended = False
        self.next_step_s = 0.0

    def close(self) -> None:
        """Close the loop and call ``on_exit``."""
        task = self._task
        error = None
        if task is not None and task.done() and not task.cancelled():
            error = task.exception()
        self._runner.close()
        self._on_exit(error if isinstance(error, Exception) else None)


class LoopScheduler:
    """Runs several event loops on one background thread.

    All methods are thread-safe. Only ``wait`` and ``close`` block.
    """

    def __init__(self) -> None:
        self._callbacks: deque[Callable[[], object]] = deque()
        self._loops: list[ScheduledEventLoop] = []
        self._is_closing = self.is_closed = False
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_reader.setblocking(False)
        self._wake_writer.setblocking(False)
        self._create_selector([])
        self._thread = threading.Thread(target=self._run, name="fakeserver nodes", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def add(self, scheduled: ScheduledEventLoop) -> None:
        """Add a loop. Call ``wake`` next."""
        self.enqueue(lambda: self._loops.append(scheduled))

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Run a callback on the scheduler's thread, before any loop's next step."""
        self.enqueue(callback)
        self.wake()

    def enqueue(self, callback: Callable[[], object]) -> None:
        """Queue a callback without calling ``wake``, which is slow and best done once per batch."""
        self._callbacks.append(callback)

    def wake(self) -> None:
        """Wake the thread if callbacks are queued. After ``close``, run them directly."""
        if self.is_closed:
            self._run_callbacks()
        elif self._callbacks:
            with suppress(OSError):  # A full buffer means that a wakeup is already pending.
                self._wake_writer.send(b"!")

    def wait(self, event: OneShotEvent, timeout_s: float) -> bool:
        """Wait up to ``timeout_s`` seconds for an event. Return whether it is set.

        On the scheduler's own thread this does not wait, because nothing could set the event.
        """
        return event.is_set if threading.current_thread() is self._thread else event.wait(timeout_s)

    def close(self) -> None:
        """Stop the thread and close all loops."""
        self.call_soon(self._begin_close)
        if self._thread.ident is not None and threading.current_thread() is not self._thread:
            self._thread.join(CLOSE_TIMEOUT_S)

    # --- scheduler thread -------------------------------------------------------------------------

    def _begin_close(self) -> None:
        self._is_closing = True

    def _run(self) -> None:
        """Run the event loops until the scheduler is closed, then release all resources."""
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
        """Wait for I/O or a timer, then run one iteration of each event loop that has work."""
        active = [scheduled for scheduled in self._loops if not scheduled.is_suspended]
        due_s = min((scheduled.next_step_s for scheduled in active), default=NEVER)
        timeout_s = None if due_s == NEVER else max(due_s - now_s(), 0.0)
        loops_with_io = self._wait_for_io(active, timeout_s)
        self._run_callbacks()
        for scheduled in active:
            if scheduled.is_suspended:  # A callback has just suspended it.
                continue
            if scheduled in loops_with_io or scheduled.next_step_s <= now_s():
                is_running = scheduled.step()
                if not is_running:
                    self._loops.remove(scheduled)
                    scheduled.close()

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                self._callbacks.popleft()()
            except Exception:  # A bug, which must not stop the other nodes.
                log.exception("a queued callback failed")

    def _wait_for_io(
        self, loops: Iterable[ScheduledEventLoop], timeout_s: float | None
    ) -> set[ScheduledEventLoop]:
        """Block until a loop has I/O or the thread is woken. Return the loops that have I/O."""
        registrations = [
            (descriptor, events, scheduled)
            for scheduled in loops
            for descriptor, events in scheduled.loop.step_selector.list_descriptors()
        ]
        if registrations != self._registrations:
            self._selector.close()
            self._create_selector(registrations)
        ready = {key.data for key, _ in self._selector.select(timeout_s)}
        if None in ready:  # The wakeup socket, which belongs to no loop. Drain it.
            ready.remove(None)
            with suppress(OSError):
                self._wake_reader.recv(4096)
        return ready

    def _create_selector(self, registrations: list[tuple[int, int, ScheduledEventLoop]]) -> None:
        self._registrations = registrations
        self._selector = WaitSelector()
        self._selector.register(self._wake_reader, selectors.EVENT_READ)
        for descriptor, events, scheduled in registrations:
            self._selector.register(descriptor, events, scheduled)
