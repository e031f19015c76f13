"""Step a flow: start and cancel its requests, and feed it their results.

The runners in `blocking_runner`, `flow_scheduler` and `asyncio_runner` all use ``FlowDriver``. They
differ only in how they wait.
"""

from __future__ import annotations

from typing import Generic, Protocol

from palclient.core.flow import (
    Exchange,
    Flow,
    FlowEvent,
    FlowStep,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    RequestSender,
    Result,
    TimerFired,
)
from palclient.messages import logs
from palclient.platforms.locks import Waker

NEVER = float("inf")


class StoppableFlow(Protocol):
    """A running flow that can be stopped."""

    def stop(self, error: Exception) -> None:
        """Schedule ``error`` to be raised inside the flow. Thread-safe."""

    def after_fork(self) -> None:
        """Close the wakeup descriptors in a forked child."""


class FlowDriver(Generic[Result]):
    """Steps one flow, and tracks its outstanding requests and its timer.

    A runner calls ``start`` once, then ``advance`` repeatedly. When ``advance`` returns False, the
    runner waits until ``wakeup`` is notified or ``next_deadline`` passes. When the flow finishes,
    these methods raise StopIteration with its result, or its exception. Only ``wake`` is
    thread-safe.
    """

    __slots__ = (
        "_exchanges",
        "_flow",
        "_is_woken",
        "_transport",
        "_wake_at",
        "_wakeup",
    )

    def __init__(self, flow: Flow[Result], transport: RequestSender, wakeup: Waker) -> None:
        self._flow = flow
        self._transport = transport
        self._wakeup = wakeup
        self._exchanges: dict[int, Exchange] = {}
        self._wake_at: float | None = None
        self._is_woken = False

    def wake(self) -> None:
        """Resume the flow early with a ``TimerFired`` event. Thread-safe."""
        self._is_woken = True
        self._wakeup.notify()

    def start(self) -> None:
        """Run the first step of the flow."""
        self._apply_step(next(self._flow))

    def advance(self, now: float) -> bool:
        """Resume the generator with the next I/O or timer event. Return False if none is ready."""
        try:
            event = self._poll_event(now)
        except BaseException as error:  # noqa: BLE001 - the generator cleans up and re-raises it
            self.throw(error)
            return True
        if event is None:
            return False
        self._apply_step(self._flow.send(event))
        return True

    def throw(self, error: BaseException) -> None:
        """Cancel all requests and raise ``error`` inside the flow, which may start new ones."""
        self._cancel_all()
        self._apply_step(self._flow.throw(error))

    @property
    def next_deadline(self) -> float:
        """The time by which ``advance`` must be called again."""
        if self._is_woken:
            return 0.0
        deadline = NEVER if self._wake_at is None else self._wake_at
        for exchange in self._exchanges.values():
            deadline = min(deadline, exchange.next_deadline)
        return deadline

    def close(self) -> None:
        """Cancel the outstanding requests and close the flow."""
        self._cancel_all()
        self._flow.close()

    def _apply_step(self, step: FlowStep) -> None:
        """Cancel and start the HTTP requests listed in ``step``, and set the next wake-up time."""
        for request_id in step.cancel:
            exchange = self._exchanges.pop(request_id, None)
            # The request may have completed already.
            if exchange is not None:
                exchange.cancel()
        for request in step.start:
            # A step may specify its own transport, which overrides the default.
            transport: RequestSender = step.route or self._transport
            self._exchanges[request.id] = transport.exchange(request, self._wakeup)
        self._wake_at = step.wake_at

    def _poll_event(self, now: float) -> FlowEvent | None:
        """Return the result of a completed request, else a timer event if one is due, else None."""
        for request_id, exchange in self._exchanges.items():
            if now >= exchange.next_deadline:
                result = exchange.advance(now)
                if result is not None:
                    del self._exchanges[request_id]
                    log_result(exchange.pending, result)
                    return result
        if self._is_woken or (self._wake_at is not None and now >= self._wake_at):
            self._is_woken = False
            return TimerFired(now=now)
        return None

    def _cancel_all(self) -> None:
        for exchange in self._exchanges.values():
            exchange.cancel()
        self._exchanges.clear()


def log_result(pending: PendingRequest, result: HttpResponse | RequestFailure) -> None:
    """Write one debug log line with the outcome of a request."""
    if logs.is_level_enabled("debug"):
        if isinstance(result, HttpResponse):
            outcome = f"{result.status}"
        else:
            outcome = f"{result.kind.value} ({result.detail})"
        logs.write(
            "debug",
            "%s %s at %s: %s",
            pending.request.method,
            pending.request.target,
            pending.endpoint,
            outcome,
        )
