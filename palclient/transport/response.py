"""Parse the response to one request, up to a size limit.

The plain form that license servers send is parsed here. For any other form h11 is imported; see
decision 6.
"""

from __future__ import annotations

import re
from typing import Protocol

from palclient.core.flow import Outcome
from palclient.transport.system import REPLY_LIMIT_BYTES, TransportError, reject_length

# The same limit as in h11.
HEAD_LIMIT_BYTES = 16 * 1024

# A complete head. Stricter than RFC 9112, 4 and 5, so that h11 would parse it alike.
_HEAD = re.compile(
    rb"HTTP/1\.1 ([2-5][0-9]{2})(?: [\t -~]*)?\r\n((?:[-!#$%&'*+.^_`|~0-9A-Za-z]+:[\t"
    rb" -~]*\r\n)+)\r\n"
)
_LENGTH = re.compile(rb"[0-9]{1,9}")
# Headers that may change where the response ends, or what follows it.
_FRAMING = frozenset({b"transfer-encoding", b"connection", b"upgrade"})
SIGNATURE_HEADER = b"palclient-signature"
_BODILESS = frozenset({204, 304})


class Response(Protocol):
    """A response, as far as it was received."""

    @property
    def status(self) -> int:
        """The status code, or 0 before it was received."""

    @property
    def content_type(self) -> str:
        """The Content-Type header, unchanged."""

    @property
    def signature(self) -> str:
        """The Palclient-Signature header; empty if there is none."""

    @property
    def body(self) -> bytes:
        """The received part of the body."""

    @property
    def leaves_open(self) -> bool:
        """Whether the connection can be reused: it stays open, and no extra bytes arrived."""

    def feed(self, data: bytes) -> bool:
        """Add received bytes; no bytes mean that the peer closed the connection.

        Returns whether the response is complete. Raises TransportError when it cannot be.
        """


def begin_response(method: str, data: bytes) -> Response:
    """Return a parser for the response to ``method`` that begins with ``data``.

    ``data`` is still to be fed. Raises TransportError if the response is too long.
    """
    plain = begin_plain_response(data)
    if plain is not None:
        return plain
    try:
        from palclient.transport.h11_response import H11Response
    except ModuleNotFoundError:  # the one-file tool has only the standard library (R9)
        from palclient.transport.stdlib_response import StdlibResponse

        return StdlibResponse()
    return H11Response(method)


class PlainResponse:
    """A response whose head, with a Content-Length, is in the first piece for ``feed``."""

    __slots__ = ("_begin", "_data", "_end", "content_type", "signature", "status")

    def __init__(
        self, *, status: int, content_type: str, signature: str, begin: int, end: int
    ) -> None:
        self.status = status
        self.content_type = content_type
        self.signature = signature
        self._begin = begin
        self._end = end
        self._data = bytearray()

    def feed(self, data: bytes) -> bool:
        """See ``Response``."""
        self._data += data
        is_complete = len(self._data) >= self._end
        if not data and not is_complete:
            came, length = len(self._data) - self._begin, self._end - self._begin
            raise TransportError(
                Outcome.CUT_SHORT,
                f"closed the connection in the middle of its answer: {came} of {length} bytes of"
                " the body received",
            )
        return is_complete

    @property
    def body(self) -> bytes:
        """See ``Response``."""
        return bytes(self._data[self._begin : self._end])

    @property
    def leaves_open(self) -> bool:
        """See ``Response``."""
        return len(self._data) == self._end


def begin_plain_response(data: bytes) -> PlainResponse | None:
    """Return a parser for a response that begins with ``data``, or None if it is not plain."""
    head = _HEAD.match(data, 0, HEAD_LIMIT_BYTES)
    if head is None:
        return None
    lengths, content_type, signature = [], b"", b""
    for line in head[2].splitlines():
        name, _, value = line.partition(b":")
        name = name.lower()
        if name in _FRAMING:
            return None
        if name == b"content-length":
            lengths.append(value.strip(b" \t"))
        elif name == b"content-type":
            content_type = value.strip(b" \t")
        elif name == SIGNATURE_HEADER:
            signature = value.strip(b" \t")
    status = int(head[1])
    if len(lengths) != 1 or not _LENGTH.fullmatch(lengths[0]) or status in _BODILESS:
        return None
    length = int(lengths[0])
    if length > REPLY_LIMIT_BYTES:
        raise reject_length(length)
    return PlainResponse(
        status=status,
        content_type=content_type.decode("ascii"),
        signature=signature.decode("ascii"),
        begin=head.end(),
        end=head.end() + length,
    )
