"""HTTP/1.1 messages: parse requests with h11, and encode replies."""

from __future__ import annotations

import time
from collections.abc import Callable
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from urllib.parse import unquote

import h11

from palserver.model.fast_dataclass import fast_dataclass
from palserver.wire import codec

# A body over its limit is read and dropped up to this size, so that the connection stays open.
MAX_DISCARD_BYTES = 16 * 1024 * 1024

_PHRASES = {status.value: status.phrase.encode("ascii") for status in HTTPStatus}


@fast_dataclass
class HttpRequest:
    """A complete request: header names in lower case, path and query without escapes."""

    method: str
    path: str
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes


@lru_cache(maxsize=1)
def _date(epoch_s: int) -> tuple[bytes, bytes]:
    """Return the Date header field for this second (RFC 9110, 6.6.1)."""
    return b"date", formatdate(epoch_s, usegmt=True).encode("ascii")


class H11Exchange:
    """A request and its reply, parsed and encoded by h11.

    ``limit_bytes`` returns how large the body of a request may be. It is called with the path and
    the headers, before the body is read.
    """

    def __init__(self, limit_bytes: Callable[[str, codec.Headers], int]) -> None:
        self._limit_of = limit_bytes
        self._limit_bytes = 0
        self._h11 = h11.Connection(h11.SERVER)
        self._head: h11.Request | None = None
        self._path = ""
        self._body = bytearray()
        self._size = 0

    def feed(self, data: bytes) -> HttpRequest | None:
        """Parse more data. Return the request when it is complete.

        Raises:
            Refused: not HTTP/1.1, or the body is far too large. The connection must end.
        """
        self._h11.receive_data(data)
        try:
            while (event := self._h11.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Request):
                    self._head = event
                    self._path = decode_target(event.target)
                    self._limit_bytes = self._limit_of(self._path, tuple(event.headers))
                elif isinstance(event, h11.Data):
                    self._take(event.data)
                elif self._head is not None:
                    return HttpRequest(
                        method=self._head.method.decode("ascii"),
                        path=self._path,
                        headers=tuple(self._head.headers),
                        body=bytes(self._body),
                    )
        except h11.RemoteProtocolError as error:
            raise codec.Refused(f"Not valid HTTP/1.1: {error}.") from error
        return None

    def continue_response(self) -> bytes:
        """Return ``100 Continue`` if the client waits for it (RFC 9110, 10.1.1), else nothing.

        Raises:
            Refused: the announced body is too large.
        """
        if self._head is None or not self._h11.they_are_waiting_for_100_continue:
            return b""
        if int(dict(self._head.headers).get(b"content-length", b"0")) > self._limit_bytes:
            raise codec.body_too_large_error(self._limit_bytes)
        return self._h11.send(h11.InformationalResponse(status_code=100, headers=[]))

    def encode(self, reply: codec.Reply, *, close: bool) -> bytes:
        """Encode the reply. ``is_last`` adds ``connection: close``."""
        closing = [(b"connection", b"close")] if close else []
        is_head = self._head is not None and self._head.method == b"HEAD"
        events = (
            h11.Response(
                status_code=reply.status,
                reason=_PHRASES.get(reply.status, b""),
                headers=[_date(int(time.time())), *reply.headers, *closing],
            ),
            h11.Data(data=b"" if is_head else reply.body),
            h11.EndOfMessage(),
        )
        return b"".join([self._h11.send(event) for event in events])

    @property
    def trailing_data(self) -> bytes:
        """The data after the request."""
        return self._h11.trailing_data[0]

    @property
    def must_close(self) -> bool:
        """Whether the connection must close after the reply."""
        return h11.MUST_CLOSE in (self._h11.their_state, self._h11.our_state)

    def _take(self, data: bytes) -> None:
        """Add data to the body. What is over the limit is counted and dropped."""
        self._size += len(data)
        if self._size > self._limit_bytes + MAX_DISCARD_BYTES:
            raise codec.body_too_large_error(self._limit_bytes)
        if len(self._body) <= self._limit_bytes:
            self._body += data


def decode_target(target: bytes) -> str:
    """Return path and query without escapes. An escaped ``?`` does not start the query."""
    path, mark, query = target.decode("ascii").partition("?")
    return unquote(path).replace("?", "%3F") + mark + unquote(query)
