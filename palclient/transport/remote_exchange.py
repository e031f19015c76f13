"""A call that runs on a worker or in a task, while its caller keeps the deadline."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from palclient.core.flow import Answered, Call, Failed, Outcome
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Nudged, new_native_lock
from palclient.transport.failures import TransportError


class Received(NamedTuple):
    """A complete response."""

    status: int
    content_type: str
    body: bytes
    signature: str


End = Received | BaseException
# Somebody other than a license server has answered.
_OF_STRANGERS = frozenset({Outcome.NOT_HTTP, Outcome.NOT_OURS, Outcome.GATEWAY})


class Stage(Protocol):
    """What a call is waiting for. The methods are called on the caller's thread."""

    def abort(self) -> None:
        """End the wait."""

    def time_out(self, waited_s: float) -> TransportError:
        """Return the error for a deadline that was reached at this stage."""


class RemoteExchange:
    """One call. Its runner calls ``advance`` at ``due``, and when the wakeup is nudged.

    ``start(exchange)`` begins the call elsewhere, and may raise RuntimeError. Whoever runs the call
    reports each stage to ``enter`` and the end to ``finish``, and keeps ``sent``, ``connected`` and
    ``was_idle`` current for ``Failed``. ``proxy`` names the proxy in use, if there is one.
    ``disown`` gives up the connection that the call has used last; see ``Answered``.
    """

    def __init__(self, call: Call, wakeup: Nudged, start: Callable[[RemoteExchange], None]) -> None:
        self.call = call
        self.key = (call.endpoint.host.lower(), call.endpoint.port or 0)
        self.due = 0.0  # at once
        self.began = self.sent_at = 0.0
        self.is_cancelled = self.sent = self.connected = self.was_idle = False
        # Whether the request was also sent on a connection that broke.
        self.is_repeated = False
        self.proxy = ""
        self.disown: Callable[[], None] = _keep_connection
        self._wakeup = wakeup
        self._start: Callable[[RemoteExchange], None] | None = start
        self._lock = new_native_lock()
        self._stage: Stage | None = None
        self._end: End | None = None

    def advance(self, now: float) -> Answered | Failed | None:
        """Return the end of the call, or None to wait. Raises what a user's transport raised."""
        if self._start is not None:
            start, self._start = self._start, None
            self.began = self.sent_at = now
            self.due = self.call.answer_by
            try:
                start(self)
            except RuntimeError as error:
                return self._fail(TransportError(Outcome.UNREACHABLE, str(error)))
        end = self._end
        if end is None:
            return self._time_out(now) if now >= self.call.answer_by else None
        if isinstance(end, Received):
            return Answered(
                call_id=self.call.id,
                now=monotonic(),
                sent_at=self.sent_at,
                status=end.status,
                content_type=end.content_type,
                body=end.body,
                signature=end.signature,
                disown=self.disown,
            )
        if isinstance(end, TransportError):
            return self._fail(end)
        raise end

    def cancel(self) -> None:
        """Cancel the call; its end is ignored."""
        with self._lock:
            self.is_cancelled = True
            if self._stage is not None:
                self._stage.abort()
                self._stage = None

    def enter(self, stage: Stage | None) -> None:
        """Say what the call waits for from now on. Raises TransportError if it is cancelled."""
        with self._lock:
            if self.is_cancelled:
                raise TransportError(Outcome.TIMED_OUT, "cancelled")
            self._stage = stage

    def finish(self, end: End) -> None:
        """End the call. From any thread."""
        with self._lock:
            self._stage = None
        self._end = end
        self.due = 0.0
        self._wakeup.nudge()

    def _time_out(self, now: float) -> Failed:
        stage, waited_s = self._stage, max(0.0, now - self.sent_at)
        error = TransportError(Outcome.TIMED_OUT, f"no answer within {waited_s:.3g} s")
        if stage is not None:
            error = stage.time_out(waited_s)
        self.cancel()
        return self._fail(error)

    def _fail(self, error: TransportError) -> Failed:
        outcome, detail = error.outcome, error.detail
        if outcome in _OF_STRANGERS:
            self.disown()
        if self.proxy and not self.connected:
            outcome, detail = Outcome.NO_PROXY, f"proxy {self.proxy}: {detail}"
        elif self.proxy:
            detail = f"{detail}; through the proxy {self.proxy}"
        return Failed(
            call_id=self.call.id,
            now=monotonic(),
            outcome=outcome,
            sent=self.sent,
            detail=detail,
            was_idle=self.was_idle,
            connected=self.connected,
            retry_after_s=error.retry_after_s,
        )


def _keep_connection() -> None:
    """Do nothing: the call has had no connection, or one of the application's own transport."""


current_exchange: ContextVar[RemoteExchange] = ContextVar("palclient.current_exchange")
"""The exchange for which palclient's own httpx transport is working."""
