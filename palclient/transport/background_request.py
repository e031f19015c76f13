"""A request that runs on a worker thread or in a task, while its caller enforces the deadline."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from palclient.core.flow import (
    FOREIGN_RESPONSE_KINDS,
    FailureKind,
    HttpResponse,
    PendingRequest,
    RequestFailure,
)
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Waker, new_native_lock
from palclient.transport.failures import TransportError


class RawResponse(NamedTuple):
    """A complete response."""

    status: int
    content_type: str
    body: bytes
    signature: str


ExchangeResult = RawResponse | BaseException


class RequestStage(Protocol):
    """The operation that a request is blocked on. Its methods run on the caller's thread."""

    def abort(self) -> None:
        """Interrupt the operation."""

    def make_timeout_error(self, waited_s: float) -> TransportError:
        """Build the error for a timeout at this stage."""


class BackgroundHttpRequest:
    """Tracks one HTTP request that runs in the background.

    The runner calls ``advance`` at ``next_deadline`` and whenever the waker is notified.

    The worker reports each stage to ``set_stage`` and the result to ``finish``. It also updates
    ``sent``, ``connected`` and ``reused_connection`` for ``RequestFailure``, ``proxy`` with the
    proxy in use, and ``discard_connection`` with a callback that drops the latest connection.
    """

    def __init__(
        self, pending: PendingRequest, wakeup: Waker, start: Callable[[BackgroundHttpRequest], None]
    ) -> None:
        """Prepare to track an HTTP request that another thread will send.

        The first ``advance`` calls ``start``, which launches it and may raise RuntimeError.
        """
        self.pending = pending
        self.key = (pending.endpoint.host.lower(), pending.endpoint.port or 0)
        self.next_deadline = 0.0  # Due immediately.
        self.started_at = 0.0
        self.sent_at = 0.0
        self.is_cancelled = False
        self.sent = False
        self.connected = False
        self.reused_connection = False
        # Whether this is a retry, after the request was sent on a connection that broke.
        self.is_repeated = False
        self.proxy = ""
        self.discard_connection: Callable[[], None] = _keep_connection
        # Provides ``HttpResponse.ip_addresses`` once the request has a direct connection.
        self.list_ip_addresses: Callable[[], tuple[str, ...]] = tuple
        self._wakeup = wakeup
        self._start: Callable[[BackgroundHttpRequest], None] | None = start
        self._lock = new_native_lock()
        self._stage: RequestStage | None = None
        self._result: ExchangeResult | None = None

    def advance(self, now: float) -> HttpResponse | RequestFailure | None:
        """Start the request on the first call. Return its result, or None while pending."""
        if self._start is not None:
            start, self._start = self._start, None
            self.started_at = now
            self.sent_at = now
            self.next_deadline = self.pending.response_deadline
            try:
                start(self)
            except RuntimeError as error:
                return self._convert_to_failure(TransportError(FailureKind.UNREACHABLE, str(error)))
        result = self._result
        if result is None:
            return self._time_out(now) if now >= self.pending.response_deadline else None
        if isinstance(result, RawResponse):
            return HttpResponse(
                request_id=self.pending.id,
                now=monotonic(),
                sent_at=self.sent_at,
                status=result.status,
                content_type=result.content_type,
                body=result.body,
                signature=result.signature,
                ip_addresses=self.list_ip_addresses(),
                discard_connection=self.discard_connection,
            )
        if isinstance(result, TransportError):
            return self._convert_to_failure(result)
        raise result  # An unexpected exception from a custom transport.

    def cancel(self) -> None:
        """Cancel the request. Its result will be ignored."""
        with self._lock:
            self.is_cancelled = True
            if self._stage is not None:
                self._stage.abort()
                self._stage = None

    def set_stage(self, stage: RequestStage | None) -> None:
        """Record the operation that a cancel should abort. Raises TransportError if cancelled."""
        with self._lock:
            if self.is_cancelled:
                raise TransportError(FailureKind.TIMED_OUT, "cancelled")
            self._stage = stage

    def finish(self, result: ExchangeResult) -> None:
        """Store the result and wake the caller. Thread-safe."""
        with self._lock:
            self._stage = None
        self._result = result
        self.next_deadline = 0.0
        self._wakeup.notify()

    def _time_out(self, now: float) -> RequestFailure:
        stage = self._stage
        waited_s = max(0.0, now - self.sent_at)
        error = TransportError(FailureKind.TIMED_OUT, f"no response within {waited_s:.3g} s")
        if stage is not None:
            error = stage.make_timeout_error(waited_s)
        self.cancel()
        return self._convert_to_failure(error)

    def _convert_to_failure(self, error: TransportError) -> RequestFailure:
        """Convert a transport error to a RequestFailure that names the proxy, if one was used.

        Also discards the connection if the response did not come from a license server.
        """
        kind = error.kind
        detail = error.detail
        if kind in FOREIGN_RESPONSE_KINDS:
            self.discard_connection()
        if self.proxy and not self.connected:
            kind = FailureKind.NO_PROXY  # The connection through the proxy was never established.
            detail = f"proxy {self.proxy}: {detail}"
        elif self.proxy:
            detail = f"{detail}; through the proxy {self.proxy}"
        return RequestFailure(
            request_id=self.pending.id,
            now=monotonic(),
            kind=kind,
            sent=self.sent,
            detail=detail,
            reused_connection=self.reused_connection,
            connected=self.connected,
            retry_after_s=error.retry_after_s,
            ip_addresses=self.list_ip_addresses(),
        )


def _keep_connection() -> None:
    """Do nothing: the request had no connection, or used a custom transport's."""


current_exchange: ContextVar[BackgroundHttpRequest] = ContextVar("palclient.current_exchange")
"""The exchange that ``PooledHttpTransport`` is currently serving."""
