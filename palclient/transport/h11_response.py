"""Parse any HTTP/1.1 response with h11, up to a size limit."""

from __future__ import annotations

import h11

from palclient.core.flow import Outcome
from palclient.transport.system import REPLY_LIMIT_BYTES, TransportError, add_bounded, reject_length

# Shown in the error message when the peer does not speak HTTP.
START_BYTES = 32

_PREFIX = b"HTTP/1."
_END_OF_REQUEST = h11.EndOfMessage()
# h11 must see the request first; only its method affects how the response is framed. Validating a
# request takes longer than a whole exchange, so these are created once.
_REQUESTS = {
    method: h11.Request(method=method, target="/", headers=[("Host", "x")])
    for method in ("GET", "PUT", "POST", "DELETE")
}


class H11Response:
    """A response in any form, as far as it was received."""

    __slots__ = ("_body", "_reader", "_start", "content_type", "signature", "status")

    def __init__(self, method: str) -> None:
        self._reader = h11.Connection(h11.CLIENT)
        self._reader.send(_REQUESTS[method])
        self._reader.send(_END_OF_REQUEST)
        self.status = 0
        self.content_type = self.signature = ""
        self._body = bytearray()
        self._start = b""

    def feed(self, data: bytes) -> bool:
        """See ``Response``."""
        self._reader.receive_data(data)
        if len(self._start) < START_BYTES:
            self._start += data[:START_BYTES]
        try:
            # Bounded: each event consumes some of the bytes.
            while True:
                event = self._reader.next_event()
                if isinstance(event, h11.Data):
                    add_bounded(self._body, event.data)
                elif isinstance(event, h11.Response):
                    self._take_head(event)
                elif isinstance(event, h11.EndOfMessage):
                    return True
                elif event is h11.NEED_DATA:
                    self._check_start()
                    return False
        except h11.RemoteProtocolError as error:
            if not data:
                raise TransportError(
                    Outcome.CUT_SHORT, f"closed the connection in the middle of its answer: {error}"
                ) from error
            # Its message is more specific than that of h11.
            self._check_start()
            raise TransportError(Outcome.NOT_HTTP, str(error)) from error

    @property
    def body(self) -> bytes:
        """See ``Response``."""
        return bytes(self._body)

    @property
    def leaves_open(self) -> bool:
        """See ``Response``."""
        return self._reader.their_state is h11.DONE and not self._reader.trailing_data[0]

    def _take_head(self, head: h11.Response) -> None:
        self.status = head.status_code
        for name, value in head.headers:
            if name == b"content-type":
                self.content_type = value.decode("latin-1")
            elif name == b"palclient-signature":
                self.signature = value.decode("latin-1")
            elif name == b"content-length" and int(value) > REPLY_LIMIT_BYTES:
                raise reject_length(int(value))

    def _check_start(self) -> None:
        """Raise TransportError if this is not HTTP; h11 checks it only after all headers."""
        if not self._start.startswith(_PREFIX[: len(self._start)]):
            raise TransportError(Outcome.NOT_HTTP, f"answers with {self._start!r}")
