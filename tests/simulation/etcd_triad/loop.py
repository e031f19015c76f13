"""An asyncio event loop for one simulated process, driven by the virtual time of a `World`."""

import asyncio
import contextvars
from collections import deque
from functools import partial

LATE_S = 1e-6  # a timer never rings early, not even by a rounding error
STEPS_LIMIT = 100_000


class VirtualLoop(asyncio.AbstractEventLoop):
    """Runs callbacks in no time. An exception that nobody handles ends the history.

    As on Linux, its timers stand still while the machine sleeps, but not while it is frozen.
    """

    def __init__(self, world, clock):
        self.world, self.clock = world, clock
        self.context = contextvars.Context()
        self.is_paused = False
        self._slept_s = 0.0
        self._asleep_since = None
        self._ready = deque()
        self._overdue = []
        self._tasks = {}
        self._is_draining = self._is_closed = False

    # --- for the simulation ---

    def enter(self, callback, *arguments):
        """Run a callback as part of this process: now, or when it runs again."""
        self.call_soon(callback, *arguments, context=self.context)
        self._drain()

    def start(self, work):
        """Return the task of a coroutine. If it raises, the history ends."""
        task = self.create_task(work, context=self.context.copy())
        task.add_done_callback(lambda _: task.cancelled() or task.result(), context=self.context)
        self._drain()
        return task

    def pause(self, *, sleeps):
        """Freeze the process, or suspend its machine."""
        if not self.is_paused:
            self.is_paused, self._asleep_since = True, self.world.now if sleeps else None

    def resume(self):
        """Run what has arrived, and then the timers that are due."""
        if self._asleep_since is not None:
            self._slept_s += (self.world.now - self._asleep_since) * self.clock.rate
        self.is_paused, self._asleep_since = False, None
        overdue, self._overdue = self._overdue, []
        for timer in overdue:
            self._schedule(timer)
        self._drain()

    def close(self):
        """End all tasks now. Left to the garbage collector, they would end in another history."""
        self._is_closed, self.is_paused = True, False
        for _ in range(100):
            for task in list(self._tasks):
                task.cancel()
            self._drain()
            if not self._tasks:
                return
        raise AssertionError(f"tasks do not end: {self._tasks}")

    def _schedule(self, timer):
        self.world.at(
            self.clock.true(timer.when() + self._slept_s) + LATE_S, partial(self._ring, timer)
        )

    def _ring(self, timer):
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
        if self.is_paused or self._is_draining:
            return
        ready, outer = self._ready, asyncio._get_running_loop()
        self._is_draining = True
        asyncio._set_running_loop(self)
        try:
            for _ in range(STEPS_LIMIT):
                if not ready:
                    return
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
            raise AssertionError("a process runs without an end")
        finally:
            self._is_draining = False
            asyncio._set_running_loop(outer)

    # --- for asyncio ---

    def time(self):
        """Return the clock that does not count sleep."""
        now = self.world.now if self._asleep_since is None else self._asleep_since
        return self.clock.local(now) - self._slept_s

    def call_soon(self, callback, *arguments, context=None):
        """See asyncio."""
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay, callback, *arguments, context=None):
        """See asyncio."""
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at(self, when, callback, *arguments, context=None):
        """See asyncio."""
        timer = asyncio.TimerHandle(when, callback, arguments, self, context)
        self._schedule(timer)
        return timer

    def _timer_handle_cancelled(self, _timer):
        pass

    def create_future(self):
        """See asyncio."""
        return asyncio.Future(loop=self)

    def create_task(self, coro, **options):
        """See asyncio."""
        task = asyncio.Task(coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def run_in_executor(self, _executor, function, *arguments):
        """Do the work of a thread at once."""
        done = self.create_future()
        try:
            done.set_result(function(*arguments))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            done.set_exception(error)
        return done

    def get_debug(self):
        """See asyncio."""
        return False

    def is_running(self):
        """See asyncio."""
        return self._is_draining

    def is_closed(self):
        """See asyncio."""
        return self._is_closed

    def call_exception_handler(self, context):
        """Raise what a callback has raised."""
        if "handle" in context and not self._is_closed:
            raise context["exception"]
