"""Send requests through an httpx transport or client, either palclient's or the application's.

``HttpxTransport`` wraps blocking ones and runs each request on a worker thread.
``AsyncHttpxTransport`` wraps asyncio ones and runs each request in a task. An exception other than
``httpx.TransportError`` or ``OSError`` indicates a bug in the supplied transport, and propagates
unchanged.

httpx2, the successor of httpx, has the same classes under the same names. Whoever created the
transport has already imported its library, so both are looked up in ``sys.modules``.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import aclosing, closing
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from palclient.core.flow import FailureKind, PendingRequest
from palclient.core.wire.gateways import PROXY_MEANINGS
from palclient.errors import ConfigError
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Waker
from palclient.transport.background_request import (
    BackgroundHttpRequest,
    ExchangeResult,
    RawResponse,
)
from palclient.transport.body_limit import append_with_limit
from palclient.transport.failures import (
    TransportError,
    classify_errno,
    convert_os_error,
    find_os_error,
)
from palclient.transport.messages import (
    build_request_arguments,
    make_gateway_error,
    make_raw_response,
    read_headers,
)
from palclient.transport.tls import TlsTrustStore
from palclient.transport.workers import WorkerPool

if TYPE_CHECKING:  # programs without an event loop never load these
    import asyncio
    from concurrent.futures import Future

TransportT = TypeVar("TransportT")
MAX_CANCEL_DEFERRALS = 100
LOOP_STOPPED_DETAIL = "the custom transport's event loop is no longer running"


class BlockingTransport(Protocol):
    """A ``BaseTransport`` of httpx or httpx2."""

    def handle_request(self, request: Any, /) -> Any:
        """Return the response."""

    def close(self) -> None:
        """Close the connections."""


class BlockingClient(Protocol):
    """A ``Client`` of httpx or httpx2."""

    def send(self, request: Any, /, *, stream: bool, follow_redirects: bool) -> Any:
        """Return the response."""

    def close(self) -> None:
        """Close the connections."""


class AsyncTransport(Protocol):
    """An ``AsyncBaseTransport`` of httpx or httpx2."""

    async def handle_async_request(self, request: Any, /) -> Any:
        """Return the response."""


class AsyncHttpxClient(Protocol):
    """An ``AsyncClient`` of httpx or httpx2."""

    async def send(self, request: Any, /, *, stream: bool, follow_redirects: bool) -> Any:
        """Return the response."""


def check_transport(transport: TransportT, *, is_async: bool = False) -> TransportT:
    """Return ``transport``, or raise ConfigError if it does not come from httpx or httpx2."""
    find_library(transport, is_async=is_async)
    return transport


def find_library(transport: object, *, is_async: bool = False) -> Any:
    """Return the module (httpx or httpx2) that a transport comes from, or raise ConfigError."""
    class_names = ("AsyncBaseTransport", "AsyncClient") if is_async else ("BaseTransport", "Client")
    for library in _list_imported_libraries():
        if isinstance(transport, tuple(getattr(library, name) for name in class_names)):
            return library
    raise ConfigError(
        f"transport must be an httpx.{class_names[0]} or an httpx.{class_names[1]},"
        f" got {transport!r}."
    )


def _list_imported_libraries() -> list[Any]:
    """Return whichever of httpx and httpx2 the application has imported."""
    libraries = [sys.modules.get(name) for name in ("httpx", "httpx2")]
    # The class is missing while another thread is still importing the library.
    return [library for library in libraries if hasattr(library, "BaseTransport")]


class BaseHttpxAdapter:
    """The base class of the blocking and asynchronous adapters."""

    _is_async = False

    def __init__(self, transport: Any, trust: TlsTrustStore | None = None) -> None:
        """Wrap an httpx client or transport. Only a bare transport is closed with the adapter."""
        self._scheme = "http" if trust is None else "https"
        library = find_library(transport, is_async=self._is_async)
        self._make_request = library.Request
        self._owned_transport: Any = None
        self._has_custom_user_agent = False
        if isinstance(transport, (library.Client, library.AsyncClient)):
            # Let the client add its default headers and cookies.
            self._make_request = transport.build_request
            user_agent = transport.headers.get("User-Agent", "python-httpx")
            self._has_custom_user_agent = not user_agent.startswith("python-httpx")
            self._send = partial(transport.send, stream=True, follow_redirects=False)
        elif self._is_async:
            self._owned_transport = transport
            self._send = transport.handle_async_request
        else:
            self._owned_transport = transport
            self._send = transport.handle_request

    @property
    def last_sent(self) -> object:
        """A new token each time, because httpx does not report what it has sent."""
        return object()

    def exchange(self, call: PendingRequest, wakeup: Waker) -> BackgroundHttpRequest:
        """Create an exchange, which sends the request on its first ``advance``."""
        return BackgroundHttpRequest(call, wakeup, self._start)

    def drop_connections(self) -> None:
        """Do nothing: the application owns the connections."""

    def after_fork(self) -> None:
        """Do nothing: the application owns the connections."""

    def _start(self, exchange: BackgroundHttpRequest) -> None:
        raise NotImplementedError

    def _on_request_start(self, exchange: BackgroundHttpRequest) -> None:
        """Mark the request as sent. Raises TransportError if it has been cancelled."""
        exchange.sent_at = monotonic()
        exchange.sent = True
        if exchange.is_cancelled:
            raise TransportError(FailureKind.TIMED_OUT, "cancelled")

    def _build_request(self, exchange: BackgroundHttpRequest) -> Any:
        arguments = build_request_arguments(exchange, self._scheme)
        if self._has_custom_user_agent:
            del arguments["headers"]["User-Agent"]
        request = self._make_request(**arguments)
        self._on_request_start(exchange)
        return request


class HttpxTransport(BaseHttpxAdapter):
    """Sends requests through a blocking httpx transport or client, on worker threads.

    The wrapped object must be thread-safe, as httpx's own are. A wrapped transport is closed
    together with this one. An ``httpx.Client`` is not, since its owner may use it elsewhere.
    """

    def __init__(self, transport: Any, trust: TlsTrustStore | None = None) -> None:
        super().__init__(transport, trust)
        self._workers = WorkerPool()

    def close(self) -> None:
        """Stop the idle workers, and close the wrapped transport."""
        self._workers.close()
        if self._owned_transport is not None:
            self._owned_transport.close()

    def after_fork(self) -> None:
        """Discard the parent's workers in a forked child."""
        self._workers.after_fork()

    def _start(self, exchange: BackgroundHttpRequest) -> None:
        self._workers.submit(exchange, partial(self._fetch, exchange))

    def _fetch(self, exchange: BackgroundHttpRequest) -> ExchangeResult:
        """Send the request and read the whole response. Exceptions are returned, not raised."""
        try:
            with closing(self._send(self._build_request(exchange))) as response:
                headers = read_headers(response)
                body = bytearray()
                try:
                    for chunk in self._read_body(response):
                        append_with_limit(body, chunk)
                        if exchange.is_cancelled:
                            break
                except TransportError as error:
                    if error.kind is FailureKind.RESET:
                        # A gateway may send an error page and then reset the connection. Parse the
                        # partial response only to raise that more useful error, if there is one.
                        make_raw_response(exchange, response.status_code, headers, bytes(body))
                    raise
            return make_raw_response(exchange, response.status_code, headers, bytes(body))
        except BaseException as error:  # noqa: BLE001 - handled on the caller's thread
            return convert_error(exchange, error)

    def _read_body(self, response: Any) -> Iterable[bytes]:
        body: Iterable[bytes] = response.iter_bytes()
        return body


class EventLoopRef:
    """The event loop that a client used last, shared so that a new transport knows it too."""

    loop: asyncio.AbstractEventLoop | None = None


class AsyncHttpxTransport(BaseHttpxAdapter):
    """Sends requests through an asynchronous httpx transport or client.

    Requests run on the current event loop. Those from the renewal thread run on the most recently
    used loop, so with this transport a blocked loop delays renewals.
    """

    _is_async = True

    def __init__(
        self,
        transport: Any,
        trust: TlsTrustStore | None = None,
        last_loop: EventLoopRef | None = None,
    ) -> None:
        super().__init__(transport, trust)
        self._last_loop = last_loop or EventLoopRef()

    def close(self) -> None:
        """Do nothing: see ``aclose``."""

    async def aclose(self) -> None:
        """Close the wrapped transport. Call this on its event loop."""
        if self._owned_transport is not None:
            await self._owned_transport.aclose()

    def _start(self, exchange: BackgroundHttpRequest) -> None:
        """Run the request as an asyncio task, and report its result to ``exchange``."""
        import asyncio

        loop = self._select_loop()

        def on_done(task: Future[RawResponse]) -> None:
            if task.cancelled():
                exchange.finish(TransportError(FailureKind.UNREACHABLE, LOOP_STOPPED_DETAIL))
            else:
                error = task.exception()
                exchange.finish(task.result() if error is None else convert_error(exchange, error))

        coroutine = self._fetch_with_safe_cancel(exchange)
        try:
            task = asyncio.run_coroutine_threadsafe(coroutine, loop)
        except RuntimeError:
            # The loop was closed after it was selected.
            coroutine.close()
            raise
        exchange.set_stage(AsyncRequestTask(task))
        task.add_done_callback(on_done)

    def _select_loop(self) -> asyncio.AbstractEventLoop:
        """Return this thread's event loop, or else the most recently used one if it still runs."""
        import asyncio

        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # We are on the renewal thread, which has no event loop.
            if self._last_loop.loop is None or not self._last_loop.loop.is_running():
                raise RuntimeError(LOOP_STOPPED_DETAIL) from None
            return self._last_loop.loop
        self._last_loop.loop = loop
        return loop

    async def _fetch_with_safe_cancel(self, exchange: BackgroundHttpRequest) -> RawResponse:
        """Fetch the response in a child task, so that cancellation can be deferred.

        If this coroutine is cancelled, the child is cancelled only once it is waiting for I/O.
        """
        import asyncio

        fetch_task = asyncio.create_task(self._fetch(exchange))
        # Retrieve the exception, so that asyncio does not log it if the task is abandoned.
        fetch_task.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            await asyncio.wait([fetch_task])
        finally:
            _cancel_when_waiting(fetch_task, MAX_CANCEL_DEFERRALS)
        return fetch_task.result()

    async def _fetch(self, exchange: BackgroundHttpRequest) -> RawResponse:
        async with aclosing(await self._send(self._build_request(exchange))) as response:
            headers = read_headers(response)
            body = bytearray()
            async for chunk in response.aiter_bytes():
                append_with_limit(body, chunk)
        return make_raw_response(exchange, response.status_code, headers, bytes(body))


def _cancel_when_waiting(task: asyncio.Task[RawResponse], max_deferrals: int) -> None:
    """Cancel a request once it is waiting for I/O, or after ``max_deferrals`` loop iterations.

    httpcore 1.0 leaks a connection if it is cancelled in the middle of its pool bookkeeping.
    """
    is_waiting = getattr(task, "_fut_waiter", True) is not None
    if task.done() or is_waiting or not max_deferrals:
        task.cancel()
    else:
        task.get_loop().call_soon(_cancel_when_waiting, task, max_deferrals - 1)


class AsyncRequestTask:
    """The ``RequestStage`` of a request that is running in an asyncio task."""

    def __init__(self, task: Future[RawResponse]) -> None:
        self._task = task

    def abort(self) -> None:
        """Cancel the task."""
        self._task.cancel()

    def make_timeout_error(self, waited_s: float) -> TransportError:
        """Build the error for a missed deadline."""
        return TransportError(FailureKind.TIMED_OUT, f"no response within {waited_s:.3g} s")


def convert_error(exchange: BackgroundHttpRequest, error: BaseException) -> BaseException:
    """Convert a network error to a TransportError, and return any other exception unchanged.

    Also marks the request as not sent if it failed while connecting.
    """
    detail = str(error) or type(error).__name__
    setup_errors = _get_httpx_errors("ConnectError", "ConnectTimeout", "PoolTimeout", "ProxyError")
    if isinstance(error, setup_errors):
        exchange.sent = False
    # If a proxy rejected the tunnel, httpx's message starts with the HTTP status.
    if isinstance(error, _get_httpx_errors("ProxyError")) and detail[:3].isdecimal():
        status = int(detail[:3])
        explanation = PROXY_MEANINGS.get(status, "the proxy refused CONNECT")
        return make_gateway_error(status, {}, explanation)
    if isinstance(error, _get_httpx_errors("TransportError", "InvalidURL", "DecodingError")):
        return TransportError(_classify_httpx_error(error), detail)
    if isinstance(error, TransportError):
        # Return a copy, because the traceback would keep the connections alive.
        return TransportError(error.kind, error.detail, retry_after_s=error.retry_after_s)
    return convert_os_error(error) if isinstance(error, OSError) else error


def _get_httpx_errors(*names: str) -> tuple[type[BaseException], ...]:
    """Return the named exception types of both httpx and httpx2, since a mock may raise either."""
    return tuple(getattr(library, name) for library in _list_imported_libraries() for name in names)


def _classify_httpx_error(error: BaseException) -> FailureKind:
    """Return the failure kind for an httpx error, preferring the underlying errno if any."""
    cause = find_os_error(error)
    if cause is not None and cause.errno:
        return classify_errno(cause.errno)
    kinds_by_exception = (
        # A malformed host name is reported like a DNS failure.
        (_get_httpx_errors("InvalidURL"), FailureKind.NAME_UNKNOWN),
        # A body that cannot be decoded did not come from a license server.
        (_get_httpx_errors("DecodingError"), FailureKind.NOT_OURS),
        (_get_httpx_errors("TimeoutException"), FailureKind.TIMED_OUT),
        # Usually, the server closed the connection before the response was complete.
        (_get_httpx_errors("RemoteProtocolError"), FailureKind.CUT_SHORT),
        (_get_httpx_errors("ReadError", "WriteError"), FailureKind.RESET),
    )
    return next(
        (kind for error_types, kind in kinds_by_exception if isinstance(error, error_types)),
        FailureKind.UNREACHABLE,
    )
