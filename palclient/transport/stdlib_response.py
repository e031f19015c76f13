"""Parse a response with the standard library, for the one-file tool, which has no h11 (R9)."""

from __future__ import annotations

from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from io import BytesIO
from typing import Any

from palclient.core.flow import Outcome
from palclient.transport.system import TransportError

# ``http.client`` cannot resume, so each piece starts the parsing again. This keeps that short.
LIMIT_BYTES = 256 * 1024
_TOO_LONG = f"answers with more than {LIMIT_BYTES} bytes"
_PREFIX = b"HTTP/1."


class StdlibResponse:
    """A response in any form, as far as it was received. Its connection is not reused."""

    leaves_open = False

    def __init__(self) -> None:
        self.status = 0
        self.content_type = self.signature = ""
        self.body = self._data = b""

    def feed(self, data: bytes) -> bool:
        """See ``Response``."""
        self._data += data
        if len(self._data) > LIMIT_BYTES:
            raise TransportError(Outcome.NOT_OURS, _TOO_LONG)
        not_http = TransportError(Outcome.NOT_HTTP, f"answers with {self._data[:32]!r}")
        # A binary protocol may never send the line end that ``http.client`` waits for.
        if not self._data.startswith(_PREFIX[: len(self._data)]):
            raise not_http
        try:
            self._parse(_Received(self._data, is_open=bool(data)))
        except EOFError as error:
            if data:
                return False
            detail = "closed the connection in the middle of its answer"
            raise TransportError(Outcome.CUT_SHORT, detail) from error
        # The header parser raises TypeError or ValueError for some malformed MIME parameters.
        except (HTTPException, TypeError, ValueError) as error:
            raise not_http from error
        return True

    def _parse(self, received: Any) -> None:
        """Read the final response. Of the interim ones, ``http.client`` skips only status 100."""
        # Bounded: each response consumes some of the bytes.
        while self.status < HTTPStatus.OK:
            with HTTPResponse(received) as response:
                response.begin()
                self.body = response.read()
            self.status = response.status
            self.content_type = response.getheader("Content-Type", "")
            self.signature = response.getheader("Palclient-Signature", "")


class _Received:
    """Received bytes in place of a socket. Raises EOFError if more are needed.

    IncompleteRead would be ambiguous: ``http.client`` raises it for a malformed chunk, too.
    """

    def __init__(self, data: bytes, *, is_open: bool) -> None:
        self._file = BytesIO(data)
        self._is_open = is_open
        # The file stays open: another response follows an interim one.
        self.close = self.flush = lambda: None

    def makefile(self, _mode: str) -> _Received:
        return self

    def readline(self, limit: int) -> bytes:
        line = self._file.readline(limit)
        if len(line) < limit and not line.endswith(b"\n"):
            raise EOFError
        return line

    def read(self, size: int | None = None) -> bytes:
        if size is None:
            if self._is_open:
                raise EOFError
            return self._file.read()
        if size < 0:
            raise HTTPException("negative chunk size")
        if size > LIMIT_BYTES:
            raise TransportError(Outcome.NOT_OURS, _TOO_LONG)
        data = self._file.read(size)
        if len(data) < size:
            raise EOFError
        return data
