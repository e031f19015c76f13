"""Send calls through an httpx transport or client that the user supplies.

``HttpxTransport`` takes blocking ones and runs each call on a thread; ``AsyncHttpxTransport`` takes
those of asyncio and runs each call in a task. An exception that is neither ``httpx.TransportError``
nor ``OSError`` is a defect of the supplied transport, and is raised unchanged.

httpx2, which continues httpx, has the same classes under the same names. The application has
already imported the library, so both are looked up among the imported modules.
"""

from __future__ import annotations

import sys
import threading
from contextlib import aclosing, closing
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from palclient.core.flow import Answered, Call, Failed, Outcome
from palclient.errors import ConfigError
from palclient.transport.exchange import format_authority, list_headers
from palclient.transport.remote_exchange import Cancel, End, OnEnd, RemoteExchange
from palclient.transport.system import (
    TransportError,
    add_bounded,
    classify_errno,
    convert_os_error,
    monotonic,
)

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

    import httpx

    from palclient.transport.system import Nudged
    from palclient.transport.tls import Trust

Kind = TypeVar("Kind")
NO_LOOP = "the event loop of the injected transport does not run any more"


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


def check_transport(transport: Kind, *, is_async: bool = False) -> Kind:
    """Return the transport. Raises ConfigError unless it is one of httpx or httpx2."""
    find_library(transport, is_async=is_async)
    return transport


def find_library(transport: object, *, is_async: bool = False) -> Any:
    """Return the module of the transport, httpx or httpx2. Raises ConfigError if none."""
    kinds = ("AsyncBaseTransport", "AsyncClient") if is_async else ("BaseTransport", "Client")
    for library in _list_libraries():
        if isinstance(transport, tuple(getattr(library, kind) for kind in kinds)):
            return library
    raise ConfigError(
        f"transport must be an httpx.{kinds[0]} or an httpx.{kinds[1]}, got {transport!r}."
    )


def _list_libraries() -> list[Any]:
    """Return the libraries that the program has imported."""
    found = [sys.modules.get(name) for name in ("httpx", "httpx2")]
    # While another thread imports a library, this class is missing.
    return [library for library in found if hasattr(library, "BaseTransport")]


class BaseAdapter:
    """The common part of the blocking and the asynchronous adapter."""

    _is_async = False

    def __init__(self, transport: Any, trust: Trust | None = None) -> None:
        self._scheme = "http" if trust is None else "https"
        library = find_library(transport, is_async=self._is_async)
        self._request = library.Request
        self._owned: Any = None
        if isinstance(transport, (library.Client, library.AsyncClient)):
            self._call = partial(transport.send, stream=True, follow_redirects=False)
        elif self._is_async:
            self._owned, self._call = transport, transport.handle_async_request
        else:
            self._owned, self._call = transport, transport.handle_request

    @property
    def last_sent(self) -> object:
        """A new token each time, because httpx does not report what it has sent."""
        return object()

    def exchange(self, call: Call, wakeup: Nudged) -> RemoteExchange:
        """Create a call; the first ``advance`` sends it."""
        return RemoteExchange(call, wakeup, self._send)

    def drop_connections(self) -> None:
        """Do nothing: the connections belong to the user."""

    def forget(self) -> None:
        """Do nothing: the connections belong to the user."""

    def _send(self, call: Call, sent_at: float, on_end: OnEnd) -> Cancel:
        raise NotImplementedError


class HttpxTransport(BaseAdapter):
    """A ``Transport`` that sends calls through a blocking httpx transport or client.

    That must be thread-safe, as those of httpx are. A supplied transport is closed with this one;
    an ``httpx.Client`` is not, since its owner may use it elsewhere.
    """

    def close(self) -> None:
        """Close the supplied transport."""
        if self._owned is not None:
            self._owned.close()

    def _send(self, call: Call, sent_at: float, on_end: OnEnd) -> Cancel:
        """Run the call on a daemon thread, since the transport cannot be interrupted."""

        def ask() -> None:
            try:
                end: End = self._fetch(call, sent_at)
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                end = convert_error(call, error)
            on_end(end)

        threading.Thread(target=ask, name="palclient-call", daemon=True).start()
        return lambda: None

    def _fetch(self, call: Call, sent_at: float) -> Answered:
        response = self._call(self._request(**encode_call(call, sent_at, self._scheme)))
        body = bytearray()
        with closing(response):
            for data in response.iter_bytes():
                add_bounded(body, data)
        return make_answer(call, response, bytes(body), sent_at)


class AsyncHttpxTransport(BaseAdapter):
    """A ``Transport`` that sends calls through an asynchronous httpx transport or client.

    Calls run on the event loop that is running. Those of the renewal thread run on the loop that
    was used last, so with this transport a blocked loop delays renewals.
    """

    _is_async = True
    _loop: asyncio.AbstractEventLoop | None = None

    def close(self) -> None:
        """Do nothing: see ``aclose``."""

    async def aclose(self) -> None:
        """Close the supplied transport, on its loop."""
        if self._owned is not None:
            await self._owned.aclose()

    def _send(self, call: Call, sent_at: float, on_end: OnEnd) -> Cancel:
        """Run the call in a task of the running loop, or of the loop that was used last."""
        import asyncio

        try:
            loop = self._loop = asyncio.get_running_loop()
        except RuntimeError:
            # This is the renewal thread.
            if self._loop is None or not self._loop.is_running():
                raise RuntimeError(NO_LOOP) from None
            loop = self._loop

        def ended(task: Future[Answered]) -> None:
            if task.cancelled():
                on_end(make_failure(call, TransportError(Outcome.UNREACHABLE, NO_LOOP)))
            else:
                error = task.exception()
                on_end(task.result() if error is None else convert_error(call, error))

        coroutine = self._fetch(call, sent_at)
        try:
            task = asyncio.run_coroutine_threadsafe(coroutine, loop)
        except RuntimeError:
            # The loop was closed after the check above.
            coroutine.close()
            raise
        task.add_done_callback(ended)
        return task.cancel

    async def _fetch(self, call: Call, sent_at: float) -> Answered:
        response = await self._call(self._request(**encode_call(call, sent_at, self._scheme)))
        body = bytearray()
        async with aclosing(response):
            async for data in response.aiter_bytes():
                add_bounded(body, data)
        return make_answer(call, response, bytes(body), sent_at)


def encode_call(call: Call, now: float, scheme: str) -> dict[str, Any]:
    """Return the arguments of an httpx request for the call, with its deadlines as timeouts."""
    left_s = {
        "connect": call.connect_by - now,
        "pool": call.connect_by - now,
        "read": call.answer_by - now,
        "write": call.answer_by - now,
    }
    return {
        "method": call.request.method,
        "url": f"{scheme}://{format_authority(call)}{call.request.target}",
        "headers": list_headers(call),
        "content": call.request.body,
        "extensions": {"timeout": left_s},
    }


def make_answer(call: Call, response: httpx.Response, body: bytes, sent_at: float) -> Answered:
    """Return the end of a call that was answered."""
    content_type = response.headers.get("content-type", "")
    return Answered(
        call_id=call.id,
        now=monotonic(),
        sent_at=sent_at,
        status=response.status_code,
        content_type=content_type,
        body=body,
        signature=response.headers.get("palclient-signature", ""),
    )


def convert_error(call: Call, error: BaseException) -> End:
    """Return the end of a call that raised ``error``; non-network errors pass through."""
    if isinstance(error, _get_types("TransportError")):
        is_unsent = isinstance(error, _get_types("ConnectError", "ConnectTimeout", "PoolTimeout"))
        failure = TransportError(_classify(error), str(error) or type(error).__name__)
        return make_failure(call, failure, sent=not is_unsent)
    if isinstance(error, OSError):
        return make_failure(call, convert_os_error(error))
    return make_failure(call, error) if isinstance(error, TransportError) else error


def make_failure(call: Call, error: TransportError, *, sent: bool = True) -> Failed:
    """Return the end of a call that failed with this error."""
    return Failed(
        call_id=call.id,
        now=monotonic(),
        outcome=error.outcome,
        sent=sent,
        detail=error.detail,
    )


def _get_types(*names: str) -> tuple[type[BaseException], ...]:
    """Return the errors of these names of all libraries: a mock may raise those of another one."""
    return tuple(getattr(library, name) for library in _list_libraries() for name in names)


def _classify(error: BaseException) -> Outcome:
    """Return the outcome for an error of httpx, from the system's error number if it has one."""
    cause: BaseException | None = error
    # Bounded, since a chain of causes may contain a cycle.
    for _ in range(8):
        if isinstance(cause, OSError) and cause.errno:
            return classify_errno(cause.errno)
        cause = cause.__cause__ or cause.__context__ if cause is not None else None
    by_class = (
        (_get_types("TimeoutException"), Outcome.TIMED_OUT),
        (_get_types("RemoteProtocolError"), Outcome.CUT_SHORT),
        (_get_types("ReadError", "WriteError"), Outcome.RESET),
    )
    return next(
        (outcome for kind, outcome in by_class if isinstance(error, kind)), Outcome.UNREACHABLE
    )
