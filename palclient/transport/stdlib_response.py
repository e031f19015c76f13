"""Parse a response with the standard library, for the one-file tool, which has no h11 (R9)."""

from __future__ import annotations

from http.client import HTTPException, HTTPResponse, IncompleteRead
from io import BytesIO
from typing import Any

from palclient.core.flow import Outcome
from palclient.transport.system import TransportError

# ``http.client`` cannot resume, so each piece starts the parsing again. This keeps that short.
LIMIT_BYTES = 256 * 1024
_TOO_LONG = f"answers with more than {LIMIT_BYTES} bytes"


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
        received: Any = _Received(self._data, is_open=bool(data))
        try:
            with HTTPResponse(received) as response:
                response.begin()
                self.body = response.read()
        except IncompleteRead as error:
            if data:
                return False
            detail = "closed the connection in the middle of its answer"
            raise TransportError(Outcome.CUT_SHORT, detail) from error
        except (HTTPException, OverflowError) as error:
            raise TransportError(Outcome.NOT_HTTP, f"answers with {self._data[:32]!r}") from error
        self.status = response.status
        self.content_type = response.getheader("Content-Type", "")
        self.signature = response.getheader("Palclient-Signature", "")
        return True


class _Received:
    """Received bytes in place of a socket. Raises IncompleteRead where a socket would block."""

    def __init__(self, data: bytes, *, is_open: bool) -> None:
        self._file = BytesIO(data)
        self._is_open = is_open
        self.close, self.flush = self._file.close, self._file.flush

    def makefile(self, _mode: str) -> _Received:
        return self

    def readline(self, limit: int) -> bytes:
        line = self._file.readline(limit)
        if not line.endswith(b"\n"):
            raise IncompleteRead(line)
        return line

    def read(self, size: int = -1) -> bytes:
        if size > LIMIT_BYTES:
            raise TransportError(Outcome.NOT_OURS, _TOO_LONG)
        if size < 0 and self._is_open:
            raise IncompleteRead(b"")
        return self._file.read(size)
