"""Serve HTTP with uvicorn's protocol class, and add the limits that it leaves to a proxy.

uvicorn bounds neither the head of a request nor the time to send one.
"""

from __future__ import annotations

import asyncio
import socket
import time
from contextlib import suppress
from typing import Protocol

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol
from uvicorn.server import ServerState

from palserver.model.timing import NEVER
from palserver.node.node import ServerNode
from palserver.web.handshakes import TimedSSLObject
from palserver.web.protocol import encode_rejection
from palserver.wire import codec

MAX_HEADER_BYTES = 16 * 1024
MAX_PIPELINED_REQUESTS = 100

REQUEST_TIMEOUT_S = 10.0
"""For a TLS handshake, for the first byte after it, and from a request's first byte to its last."""

RESPONSE_TIMEOUT_S = 60.0
"""For the answer to a request, which may be parked, and for the client to read it."""

IDLE_TIMEOUT_S = 3600

CONNECTION_CLOSE_HEADER = b"connection", b"close"

SEAT_PATHS = b"/v1/checkouts", b"/v1/renewals", b"/v1/returns", b"/v1/borrows"
"""What tells a program from a monitor or a browser."""


class ConnectionManager(Protocol):
    """What a connection needs of its `WebServer`."""

    node: ServerNode
    config: Config
    state: ServerState

    def try_keep_alive(self, connection: ClientConnection) -> bool:
        """Note a request. Returns whether its connection stays open after the answer."""

    def remove_connection(self, connection: ClientConnection) -> None:
        """Note that a connection has ended."""


class BufferedTransport:
    """The transport as a request sees it: head and body leave in one system call and one packet."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport, self.is_closing = transport, transport.is_closing
        self._chunks: list[bytes] = []

    def write(self, data: bytes) -> None:
        """Keep a piece of a reply until `flush`."""
        self._chunks.append(data)
        if data.startswith(STATUS_LINE[100]):
            self.flush()

    def flush(self) -> None:
        """Send what was written."""
        if self._chunks and not self.is_closing():
            try:  # noqa: SIM105 - suppress would cost each reply a call
                self._transport.write(b"".join(self._chunks))
            except RuntimeError:
                # A stopping server cancels the connections that are being opened. uvloop may have
                # read a request from one already, and closes it without setting ``is_closing``.
                pass
        self._chunks.clear()

    def close(self) -> None:
        """Send what was written, and close the connection."""
        self.flush()
        self._transport.close()


class ClientConnection(HttpToolsProtocol):
    """A client's connection.

    Attributes:
        address: That of the client, or of its proxy.
        closes_at: When it is closed, by ``time.monotonic``.
        is_waiting: A complete request is not answered yet, or a TLS handshake awaits its turn.
    """

    def __init__(self, web: ConnectionManager, address: str) -> None:
        super().__init__(web.config, web.state, {})
        self._manager = web
        self.address = address.removeprefix("::ffff:") if "." in address else address
        self._header_bytes = 0
        self._headers_to_reparse = b""
        self._is_receiving = False
        self.is_waiting_for_server = True
        self.deadline = NEVER
        self.tls: TimedSSLObject | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Start the time for the first request."""
        super().connection_made(transport)
        self.deadline = time.monotonic() + REQUEST_TIMEOUT_S
        self._response_buffer, self.tls = (
            BufferedTransport(transport),
            transport.get_extra_info("ssl_object"),
        )
        # asyncio sets this only for some sockets.
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.client = self.address, self.client[1] if self.client else 0

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection."""
        self._manager.remove_connection(self)
        self._manager.node.plaintext_clients.discard(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse data, in pieces that cannot pass the limit of a head."""
        while data and not self.transport.is_closing():
            room = MAX_HEADER_BYTES - self._header_bytes
            if len(self.pipeline) > MAX_PIPELINED_REQUESTS:
                self.transport.abort()
            elif room == 0:
                self.send_400_response(f"The head is larger than {MAX_HEADER_BYTES} bytes.")
            else:
                piece, data = data[:room], data[room:]
                self._header_bytes += len(piece)
                data = self._parse(piece) + data

    def _parse(self, data: bytes) -> bytes:
        """Parse data, and return what must be parsed again."""
        try:
            self.parser.feed_data(data)
        except HttpParserError:
            self.send_400_response("Invalid HTTP request received.")
        except HttpParserUpgrade as upgrade:
            head, self._headers_to_reparse = self._headers_to_reparse, b""
            if head:
                self.parser, self._header_bytes = HttpRequestParser(self), 0
                return head + data[upgrade.args[0] :]
        return b""

    def on_message_begin(self) -> None:
        """Start the time for a request."""
        self.deadline, self._is_receiving = time.monotonic() + REQUEST_TIMEOUT_S, True
        super().on_message_begin()

    def on_headers_complete(self) -> None:
        """Start a request. Java's client offers HTTP/2, at which httptools would skip the body."""
        if self.parser.should_upgrade() and b"upgrade" in dict(self.headers):
            version = self.parser.get_http_version().encode()
            lines = [b"%b %b HTTP/%b" % (self.parser.get_method(), self.url, version)]
            lines += [b"%b:%b" % field for field in self.headers if field[0] != b"upgrade"]
            self._headers_to_reparse = b"\r\n".join([*lines, b"", b""])
        else:
            super().on_headers_complete()
            if self._manager.node.files.tls and not self.tls and self.url.startswith(SEAT_PATHS):
                self._manager.node.plaintext_clients.add(self, self.address)
            cycle = self.cycle
            cycle.transport = self._response_buffer  # type: ignore[assignment]
            # Older releases of uvicorn neither read this header field nor send it.
            if not (
                cycle.keep_alive
                and self.parser.should_keep_alive()
                and self._manager.try_keep_alive(self)
            ):
                cycle.keep_alive, cycle.default_headers = (
                    False,
                    [*cycle.default_headers, CONNECTION_CLOSE_HEADER],
                )

    def on_body(self, body: bytes) -> None:
        """Take a part of the body, which the application limits."""
        self._header_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Start the time for the reply."""
        if self._headers_to_reparse:
            return
        self.deadline, self._is_receiving = time.monotonic() + RESPONSE_TIMEOUT_S, False
        self._header_bytes, self.is_waiting_for_server = 0, not self.cycle.response_complete
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """Send the reply, and start the idle time."""
        self._response_buffer.flush()
        self.is_waiting_for_server = False
        if not (self._is_receiving or self.pipeline or self.flow.write_paused):
            self.deadline = time.monotonic() + IDLE_TIMEOUT_S
        if self.pipeline:
            super().on_response_complete()
        elif not self.transport.is_closing():
            # uvicorn would also set a timer for the idle time, which `closes_at` covers.
            self.flow.resume_reading()

    def send_400_response(self, msg: str) -> None:
        """Refuse what is not HTTP with a problem of the protocol."""
        reply = encode_rejection(self._manager.node, codec.Refused(msg))
        fields = b"\r\n".join(map(b": ".join, (CONNECTION_CLOSE_HEADER, *reply.headers)))
        self.transport.write(b"%b%b\r\n\r\n%b" % (STATUS_LINE[reply.status], fields, reply.body))
        self.transport.close()
