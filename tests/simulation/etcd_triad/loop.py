"""An asyncio event loop for one simulated process, driven by virtual time."""

import asyncio
import contextvars
from collections import deque
from functools import partial

TIMER_MARGIN_S = 1e-6  # A timer must never fire early, even by a rounding error.
MAX_STEPS = 100_000


class SimulatedEventLoop(asyncio.AbstractEventLoop):
    """Runs callbacks in zero virtual time. An unhandled exception ends the history.

    As on Linux, its clock stops while the machine is suspended, but not while the process is
    frozen.
    """

    def __init__(self, world, clock):
        self.world = world
        self.clock = clock
        self.context = contextvars.Context()
        self.is_paused = False
        self._slept_s = 0.0  # the total time for which the machine was suspended
        self._asleep_since = None
        self._ready = deque()
        self._overdue = []  # timers that became due during a pause
        self._tasks = {}  # used as an ordered set
        self._is_draining = False
        self._is_closed = False

    # --- for the simulation ---

    def run_callback(self, callback, *arguments):
        """Run a callback in this process, immediately or when the process resumes."""
        self.call_soon(callback, *arguments, context=self.context)
        self._drain()

    def start(self, coroutine):
        """Start a coroutine and return its task. If it raises, the history ends."""
        task = self.create_task(coroutine, context=self.context.copy())
        task.add_done_callback(lambda _: task.cancelled() or task.result(), context=self.context)
        self._drain()
        return task

    def pause(self, *, sleeps):
        """Freeze the process, or suspend its machine."""
        if not self.is_paused:
            self.is_paused = True
            self._asleep_since = self.world.now if sleeps else None

    def resume(self):
        """Run the queued callbacks, and then the overdue timers."""
        if self._asleep_since is not None:
            self._slept_s += (self.world.now - self._asleep_since) * self.clock.rate
        self.is_paused = False
        self._asleep_since = None
        overdue = self._overdue
        self._overdue = []
        for timer in overdue:
            self._schedule(timer)
        self._drain()

    def close(self):
        """Cancel all tasks now, so that they are not garbage collected during another history."""
        self._is_closed = True
        self.is_paused = False
        for _ in range(100):
            for task in list(self._tasks):
                task.cancel()
            self._drain()
            if not self._tasks:
                return
        raise AssertionError(f"tasks do not end: {self._tasks}")

    def _schedule(self, timer):
        self.world.at(
            self.clock.to_true(timer.when() + self._slept_s) + TIMER_MARGIN_S,
            partial(self._fire_timer, timer),
        )

    def _fire_timer(self, timer):
        """Run a timer, or postpone it if the process is paused or its clock was suspended."""
        if timer.cancelled() or self._is_closed:
            return
        if self.is_paused:
            self._overdue.append(timer)
        elif self.time() < timer.when():
            self._schedule(timer)
        else:
            self._ready.append(timer)
            self._drain()

    def _drain(self):
        """Run callbacks until none is ready."""
        if self.is_paused or self._is_draining:
            return
        ready = self._ready
        outer_loop = asyncio._get_running_loop()
        self._is_draining = True
        asyncio._set_running_loop(self)
        try:
            for _ in range(MAX_STEPS):
                if not ready:
                    return
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
            raise AssertionError("a process runs without an end")
        finally:
            self._is_draining = False
            asyncio._set_running_loop(outer_loop)

    # --- for asyncio ---

    def time(self):
        """Return the monotonic time, which excludes time spent suspended."""
        now = self.world.now if self._asleep_since is None else self._asleep_since
        return self.clock.to_local(now) - self._slept_s

    def call_soon(self, callback, *arguments, context=None):
        """Queue a callback."""
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay, callback, *arguments, context=None):
        """Schedule a callback after a virtual delay."""
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at(self, when, callback, *arguments, context=None):
        """Schedule a callback at a virtual time."""
        timer = asyncio.TimerHandle(when, callback, arguments, self, context)
        self._schedule(timer)
        return timer

    def _timer_handle_cancelled(self, _timer):
        pass

    def create_future(self):
        """Return a future that is attached to this loop."""
        return asyncio.Future(loop=self)

    def create_task(self, coro, **options):
        """Create a task, and track it so that `close` can cancel it."""
        task = asyncio.Task(coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def run_in_executor(self, _executor, function, *arguments):
        """Run the function immediately instead of in a thread."""
        future = self.create_future()
        try:
            future.set_result(function(*arguments))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)
        return future

    def get_debug(self):
        """Return False, as debug mode is not supported."""
        return False

    def is_running(self):
        """Return whether a callback is running."""
        return self._is_draining

    def is_closed(self):
        """Return whether the process has exited."""
        return self._is_closed

    def call_exception_handler(self, context):
        """Re-raise a callback's exception, so that the history fails."""
        if "handle" in context and not self._is_closed:
            raise context["exception"]
