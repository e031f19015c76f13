"""Run one flow on the calling thread.

Requests are sent on worker threads. The calling thread sleeps until a request completes, a deadline
passes, or another thread wakes it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

from palclient.core.flow import Flow, RequestSender, Result
from palclient.platforms.clock import monotonic
from palclient.runtime.flow_driver import FlowDriver, StoppableFlow
from palclient.transport.wakeup import new_waker

# Wait in short slices, because on Windows Ctrl-C only takes effect between waits.
MAX_BLOCK_S = 0.2
# Called with each flow that this thread starts, so that another thread can stop just that flow.
ON_FLOW_START: ContextVar[Callable[[StoppableFlow], None] | None] = ContextVar(
    "on_flow_start", default=None
)


class BlockingFlowHandle:
    """Lets other threads wake or stop a flow that runs on its caller's thread."""

    __slots__ = ("error", "wakeup")

    def __init__(self) -> None:
        self.wakeup = new_waker()
        self.error: Exception | None = None

    def stop(self, error: Exception) -> None:
        """Schedule ``error`` to be raised inside the flow. Thread-safe."""
        self.error = error
        self.wakeup.notify()

    def after_fork(self) -> None:
        """Close the wakeup descriptors in a forked child."""
        self.wakeup.after_fork()


def run(
    flow: Flow[Result], transport: RequestSender, active: set[StoppableFlow] | None = None
) -> Result:
    """Run a flow (a generator that yields I/O requests) on this thread, and return its result.

    There is no overall timeout, because the flow sets its own deadlines. KeyboardInterrupt closes
    the flow's connections and then propagates. While the flow runs, ``active`` holds a handle that
    other threads can use to stop it.
    """
    handle = BlockingFlowHandle()
    if (on_flow_start := ON_FLOW_START.get()) is not None:
        on_flow_start(handle)
    active = set() if active is None else active
    active.add(handle)
    try:
        return drive(FlowDriver(flow, transport, handle.wakeup), handle)
    finally:
        active.discard(handle)


def drive(driver: FlowDriver[Result], handle: BlockingFlowHandle) -> Result:
    """Run a flow (a generator that yields I/O requests), sleeping while it waits for I/O.

    Other threads can wake or stop it through ``handle``.
    """
    wakeup = handle.wakeup
    try:
        driver.start()
        while True:
            now = monotonic()
            if handle.error is not None:
                stop_error, handle.error = handle.error, None
                driver.throw(stop_error)
            if driver.advance(now):
                continue
            try:
                wakeup.wait(min(driver.next_deadline - now, MAX_BLOCK_S))
            except BaseException as error:  # noqa: BLE001
                # Usually KeyboardInterrupt. Let the flow clean up and re-raise it.
                driver.throw(error)
    except StopIteration as stop:
        result: Result = stop.value
        return result
    finally:
        driver.close()
        wakeup.close()
