"""Run flows on an asyncio event loop, in the task that awaits them.

Requests are sent on worker threads, so any loop implementation works. A flow has no task of its
own: cancelling the awaiting task cancels all of the flow's requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Generic

from palclient.core.flow import Flow, RequestSender, Result
from palclient.errors import PalError
from palclient.platforms.clock import monotonic
from palclient.runtime.flow_driver import FlowDriver, StoppableFlow
from palclient.runtime.flow_scheduler import MAX_WAIT_SLICE_S

# The loop's timers can fire early by up to its clock resolution.
MIN_WAIT_S = 0.001


def require_loop() -> asyncio.AbstractEventLoop:
    """Return the running asyncio loop. Raises PalError if there is none, as under trio."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError as error:
        raise PalError(
            "AsyncClient and acheckout require a running asyncio event loop.",
            advice="With trio or curio, use the blocking Client or checkout in a worker thread.",
        ) from error


class AsyncioFlowRunner(Generic[Result]):
    """Runs one flow on the current event loop."""

    __slots__ = ("_driver", "_error", "_loop", "_waiter")

    def __init__(self, flow: Flow[Result], transport: RequestSender) -> None:
        self._loop = require_loop()
        self._driver = FlowDriver(flow, transport, self)
        self._waiter: asyncio.Future[None] | None = None
        self._error: Exception | None = None

    async def result(self, active: set[StoppableFlow] | None = None) -> Result:
        """Run the operation, a generator that yields I/O requests, and return its result.

        The runner is listed in ``active`` while it runs, so that other threads can stop it.
        Outstanding requests are cancelled on exit, even after an exception.
        """
        driver = self._driver
        active = set() if active is None else active
        active.add(self)
        try:
            driver.start()
            while True:
                now = monotonic()
                if self._error is not None:
                    stop_error, self._error = self._error, None
                    driver.throw(stop_error)
                elif not driver.advance(now):
                    try:
                        await self._wait(driver.next_deadline - now)
                    except BaseException as error:  # noqa: BLE001
                        # Usually CancelledError. Let the generator clean up and re-raise it.
                        driver.throw(error)
        except StopIteration as stop:
            result: Result = stop.value
            return result
        finally:
            active.discard(self)
            driver.close()

    def wake(self) -> None:
        """Resume the flow early with a ``TimerFired`` event. Thread-safe."""
        self._driver.wake()

    def stop(self, error: Exception) -> None:
        """Schedule ``error`` to be raised inside the flow. Thread-safe."""
        self._error = error
        self.notify()

    def after_fork(self) -> None:
        """Do nothing: the descriptors belong to the loop."""

    def notify(self) -> None:
        """Interrupt the current wait. Thread-safe."""
        # RuntimeError means that the loop is closed, so there is nothing left to wake.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._resolve_waiter)

    def _resolve_waiter(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self, timeout_s: float) -> None:
        """Wait until ``notify`` is called or the timeout expires."""
        self._waiter = self._loop.create_future()
        delay_s = max(MIN_WAIT_S, min(timeout_s, MAX_WAIT_SLICE_S)) if timeout_s > 0 else 0.0
        timer = self._loop.call_later(delay_s, self._resolve_waiter)
        try:
            await self._waiter
        finally:
            timer.cancel()


def run(
    flow: Flow[Result], transport: RequestSender, active: set[StoppableFlow] | None = None
) -> Coroutine[Any, Any, Result]:
    """Return a coroutine that runs a flow to completion on the current event loop.

    There is no overall timeout, because the flow sets its own deadlines. Cancelling the awaiting
    task closes the flow's connections and raises CancelledError. While the flow runs, ``active``
    holds a handle that other threads can use to stop it.
    """
    return AsyncioFlowRunner(flow, transport).result(active)
