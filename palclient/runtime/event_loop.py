"""Run flows on an asyncio event loop, in the task that awaits them.

The loop watches the descriptors of the exchanges, which are the same as on threads. A flow has no
task of its own: when the awaiting task is cancelled, it closes all calls of the flow.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine
from contextlib import suppress
from typing import Any, Generic

from palclient.core.flow import Flow, Result
from palclient.errors import PalError
from palclient.runtime.flow_run import NOTHING, NUDGED, CanCall, FlowRun, Stoppable
from palclient.runtime.thread_loop import LONG_SLICE_S
from palclient.transport.system import monotonic

# The shortest wait: a timer of the loop may be early by the resolution of its clock.
LEAST_WAIT_S = 0.001
# Stands for a timeout in the set of ready descriptors, as NUDGED for a nudge.
TIMED_OUT = -2


def require_loop() -> asyncio.AbstractEventLoop:
    """Return the running event loop of asyncio. Raises PalError if none runs, as under trio."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError as error:
        raise PalError(
            "AsyncClient and acheckout need an event loop of asyncio, and none runs here.",
            advice="On trio and curio, call the blocking Client and checkout in a worker thread.",
        ) from error


class LoopRun(Generic[Result]):
    """One running flow on the current event loop."""

    __slots__ = ("_error", "_loop", "_ready", "_run", "_waiter")

    def __init__(self, flow: Flow[Result], transport: CanCall) -> None:
        self._loop = require_loop()
        self._run = FlowRun(flow, transport, self)
        self._ready: set[int] = set()
        self._waiter: asyncio.Future[None] | None = None
        self._error: Exception | None = None

    async def result(self, active: set[Stoppable] | None = None) -> Result:
        """Run the flow to its end.

        Returns its result or raises its error. No call is left open in either case.
        """
        run = self._run
        ready: Collection[int] = NOTHING
        active = set() if active is None else active
        active.add(self)
        try:
            run.begin()
            while True:
                now = monotonic()
                if self._error is not None:
                    stopped, self._error = self._error, None
                    run.throw(stopped)
                elif run.advance(now, ready):
                    ready = NOTHING
                else:
                    try:
                        ready = await self._wait(run.due - now)
                    except BaseException as error:  # noqa: BLE001
                        # The flow gets the exception, and raises it again.
                        run.throw(error)
        except StopIteration as end:
            result: Result = end.value
            return result
        finally:
            active.discard(self)
            run.close()

    def wake(self) -> None:
        """Resume the flow with ``Woke`` soon. From any thread."""
        self._run.wake()

    def stop(self, error: Exception) -> None:
        """Have the flow raise this error soon. From any thread."""
        self._error = error
        self.nudge()

    def forget(self) -> None:
        """Do nothing: the descriptors belong to the loop."""

    def open(self) -> None:
        """Do nothing: a loop can always be nudged."""

    def nudge(self) -> None:
        """End the wait. From any thread."""
        # If the loop is closed, no flow runs on it any more.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._note, NUDGED)

    def _note(self, what: int) -> None:
        """Record what ended the wait: a ready descriptor, NUDGED or TIMED_OUT."""
        self._ready.add(what)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self, timeout_s: float) -> Collection[int]:
        """Wait for a descriptor or a nudge, for ``timeout_s`` at most; return what is ready."""
        loop, reading, writing = self._loop, [], []
        self._waiter = loop.create_future()
        delay_s = max(LEAST_WAIT_S, min(timeout_s, LONG_SLICE_S)) if timeout_s > 0 else 0.0
        timer = loop.call_later(delay_s, self._note, TIMED_OUT)
        try:
            for exchange in self._run.exchanges:
                fd = exchange.fd
                if fd >= 0 and exchange.is_writing:
                    loop.add_writer(fd, self._note, fd)
                    writing.append(fd)
                elif fd >= 0:
                    loop.add_reader(fd, self._note, fd)
                    reading.append(fd)
            await self._waiter
        finally:
            timer.cancel()
            for fd in reading:
                loop.remove_reader(fd)
            for fd in writing:
                loop.remove_writer(fd)
        ready, self._ready = self._ready, set()
        return ready


def run(
    flow: Flow[Result], transport: CanCall, active: set[Stoppable] | None = None
) -> Coroutine[Any, Any, Result]:
    """Run one flow on the running loop, in the task that awaits this.

    Returns the result of the flow or raises its error. The flow sets its own deadlines. When the
    task is cancelled, every connection of the flow is closed, and CancelledError is raised. While
    it runs, ``active`` contains the run, whose ``stop`` ends it.
    """
    return LoopRun(flow, transport).result(active)
