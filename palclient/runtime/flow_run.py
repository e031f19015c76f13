"""Step a flow: start and cancel its calls, and pass their results to it.

``threads.py``, ``thread_loop.py`` and ``event_loop.py`` each drive a ``FlowRun``. They differ only
in how they wait.
"""

from __future__ import annotations

from typing import Generic, Protocol

from palclient import logs
from palclient.core.flow import Answered, Call, Event, Failed, Flow, Result, Step, Woke
from palclient.platforms.locks import Nudged
from palclient.transport import AnyExchange

NEVER = float("inf")


class CanCall(Protocol):
    """The part of a transport that a flow uses."""

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call."""


class Stoppable(Protocol):
    """A running flow that can be stopped."""

    def stop(self, error: Exception) -> None:
        """Have the flow raise this error soon. From any thread."""

    def forget(self) -> None:
        """In a forked child: close the descriptors that wake the flow."""


class FlowRun(Generic[Result]):
    """A flow, its open calls and its next wake-up. Only ``wake`` may be called from any thread.

    The driver calls ``begin`` once, then ``advance`` repeatedly. When that returns False, it waits
    until ``wakeup`` is nudged, or ``due``. At the end of the flow, each of these methods raises
    StopIteration with the result, or the flow's error.
    """

    __slots__ = (
        "_exchanges",
        "_flow",
        "_is_woken",
        "_transport",
        "_wake_at",
        "_wakeup",
    )

    def __init__(self, flow: Flow[Result], transport: CanCall, wakeup: Nudged) -> None:
        self._flow = flow
        self._transport = transport
        self._wakeup = wakeup
        self._exchanges: dict[int, AnyExchange] = {}
        self._wake_at: float | None = None
        self._is_woken = False

    def wake(self) -> None:
        """Resume the flow with ``Woke`` soon, even before ``due``. From any thread."""
        self._is_woken = True
        self._wakeup.nudge()

    def begin(self) -> None:
        """Run the first step of the flow."""
        self._execute(next(self._flow))

    def advance(self, now: float) -> bool:
        """Pass the first event to the flow. Returns whether there was one."""
        try:
            event = self._poll_event(now)
        except BaseException as error:  # noqa: BLE001 - the flow raises it again
            self.throw(error)
            return True
        if event is None:
            return False
        self._execute(self._flow.send(event))
        return True

    def throw(self, error: BaseException) -> None:
        """Cancel all calls and raise an exception in the flow, which may then start others."""
        self._cancel_all()
        self._execute(self._flow.throw(error))

    @property
    def due(self) -> float:
        """The latest time for the next call of ``advance``."""
        if self._is_woken:
            return 0.0
        due = NEVER if self._wake_at is None else self._wake_at
        for exchange in self._exchanges.values():
            due = min(due, exchange.due)
        return due

    def close(self) -> None:
        """Cancel the open calls and close the flow."""
        self._cancel_all()
        self._flow.close()

    def _execute(self, step: Step) -> None:
        """Cancel and start the calls that the flow requests."""
        for call_id in step.cancel:
            exchange = self._exchanges.pop(call_id, None)
            # None if the call ended before the flow was notified.
            if exchange is not None:
                exchange.cancel()
        for call in step.start:
            transport: CanCall = step.via or self._transport
            self._exchanges[call.id] = transport.exchange(call, self._wakeup)
        self._wake_at = step.wake_at

    def _poll_event(self, now: float) -> Event | None:
        """Advance the calls that are due, until one of them ends."""
        for call_id, exchange in self._exchanges.items():
            if now >= exchange.due:
                ended = exchange.advance(now)
                if ended is not None:
                    del self._exchanges[call_id]
                    log_end(exchange.call, ended)
                    return ended
        if self._is_woken or (self._wake_at is not None and now >= self._wake_at):
            self._is_woken = False
            return Woke(now=now)
        return None

    def _cancel_all(self) -> None:
        for exchange in self._exchanges.values():
            exchange.cancel()
        self._exchanges.clear()


def log_end(call: Call, ended: Answered | Failed) -> None:
    """Log how a call ended, with one line for each call."""
    if logs.is_shown("debug"):
        outcome = (
            f"{ended.status}"
            if isinstance(ended, Answered)
            else f"{ended.outcome.value} ({ended.detail})"
        )
        logs.write(
            "debug",
            "%s %s at %s: %s",
            call.request.method,
            call.request.target,
            call.endpoint,
            outcome,
        )
