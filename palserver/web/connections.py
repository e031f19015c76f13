"""Serve HTTP with uvicorn's protocol class, and add the limits that it leaves to a proxy.

uvicorn bounds neither the head of a request nor the time to send one, and at its limit of
connections the idle ones keep everybody else out.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys
import time
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from email.utils import formatdate

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol
from uvicorn.server import ServerState

from palserver.model.problems import problem
from palserver.serving.node import Node
from palserver.site.machine import BACKLOG
from palserver.web.app import new_app, refusal
from palserver.wire import codec

CONNECTIONS_LIMIT = 10_000
HEAD_LIMIT_BYTES = 16 * 1024
PIPELINED_LIMIT = 100

REQUEST_S = 10.0
"""For a TLS handshake, for the first byte after it, and from a request's first byte to its last."""

REPLY_S = 60.0
"""For the answer to a request, which may be parked, and for the client to read it."""

IDLE_S = 3600
CLOSING_S = 1.0


def raise_descriptor_limit() -> int:
    """Let this process open as many files as it may. Returns how many can be connections."""
    limit = CONNECTIONS_LIMIT
    if sys.platform != "win32":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # macOS reports no hard limit, and refuses more than 10,240.
        for wanted in (max(soft, 10_240), hard):
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
        # The rest is for files, and for TLS handshakes.
        limit = min(limit, soft * 3 // 4)
    return limit


class WebServer:
    """The listening sockets of a node, and its connections, the least recently used first."""

    def __init__(self, node: Node, limit: int) -> None:
        self.node, self._limit = node, limit
        self.connections: OrderedDict[Connection, None] = OrderedDict()
        self.state = ServerState()
        self.config = Config(
            new_app(node),
            interface="asgi3",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=bool(node.settings.trusted_proxy),
            forwarded_allow_ips=list(node.settings.trusted_proxy),
            timeout_keep_alive=IDLE_S,
        )
        self.config.load()
        self._listeners: list[asyncio.Server] = []

    async def serve(self, sockets: Sequence[socket.socket]) -> None:
        """Accept connections, and end those that are overdue, until cancelled."""
        tls = self.node.files.tls
        if tls:
            tls.sni_callback = self._use_newest_certificate
        for each in sockets:
            listener = await asyncio.get_running_loop().create_server(
                lambda: Connection(self),
                sock=each,
                backlog=BACKLOG,
                ssl=tls,
                ssl_handshake_timeout=REQUEST_S if tls else None,
            )
            self._listeners.append(listener)
        while True:
            self.state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
            now = time.monotonic()
            # After the sleep, so that what arrived while the process was frozen has been read.
            await asyncio.sleep(1)
            for connection in [each for each in self.connections if each.closes_at < now]:
                connection.transport.abort()

    async def close(self) -> None:
        """Stop listening, let the last replies leave, and close all connections."""
        for listener in self._listeners:
            listener.close()
        if self.state.tasks:
            await asyncio.wait(self.state.tasks, timeout=CLOSING_S)
        for connection in list(self.connections):
            connection.transport.abort()
        await asyncio.sleep(0)

    def admit(self, new: Connection) -> bool:
        """Add a connection. At the limit it replaces the oldest that waits for no answer."""
        if len(self.connections) >= self._limit:
            unused = next((each for each in self.connections if not each.is_waiting), None)
            if unused is None:
                return False
            del self.connections[unused]
            unused.transport.abort()
        self.connections[new] = None
        return True

    def _use_newest_certificate(
        self, connection: ssl.SSLObject | ssl.SSLSocket, *_: object
    ) -> None:
        # OpenSSL calls this in each handshake, also for a client that sends no name.
        if self.node.files.tls:
            connection.context = self.node.files.tls


class WholeReplies:
    """The transport as a request sees it: head and body leave in one system call and one packet."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport, self.is_closing = transport, transport.is_closing
        self._pieces: list[bytes] = []

    def write(self, data: bytes) -> None:
        """Keep a piece of a reply until `flush`."""
        self._pieces.append(data)
        if data.startswith(STATUS_LINE[100]):
            self.flush()

    def flush(self) -> None:
        """Send what was written."""
        if self._pieces and not self.is_closing():
            self._transport.write(b"".join(self._pieces))
        self._pieces.clear()

    def close(self) -> None:
        """Send what was written, and close the connection."""
        self.flush()
        self._transport.close()


class Connection(HttpToolsProtocol):
    """A client's connection.

    Attributes:
        closes_at: When it is closed, by ``time.monotonic``.
        is_waiting: A complete request is not answered yet.
    """

    def __init__(self, web: WebServer) -> None:
        super().__init__(web.config, web.state, {})
        self._web = web
        self._head_bytes = 0
        self._plain_head = b""
        self._is_receiving = False
        self.is_waiting = False
        self.closes_at = 0.0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Admit the connection, or refuse it."""
        super().connection_made(transport)
        self.closes_at = time.monotonic() + REQUEST_S
        self._replies = WholeReplies(transport)
        # asyncio sets this only for some sockets.
        with suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.client and "." in self.client[0]:
            self.client = self.client[0].removeprefix("::ffff:"), self.client[1]
        if not self._web.admit(self):
            busy = problem("overloaded", "All connections are in use.", retry_after_s=1.0)
            self._close_with(
                codec.write_reply(busy.status, {**self._web.node.about(), **busy.body})
            )

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection."""
        self._web.connections.pop(self, None)
        # After a reset uvicorn leaves this timer, which would keep the connection for an hour.
        self._unset_keepalive_if_required()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse data, in pieces that cannot pass the limit of a head."""
        while data and not self.transport.is_closing():
            room = HEAD_LIMIT_BYTES - self._head_bytes
            if len(self.pipeline) > PIPELINED_LIMIT:
                self.transport.abort()
            elif room == 0:
                self.send_400_response(f"The head is larger than {HEAD_LIMIT_BYTES} bytes.")
            else:
                piece, data = data[:room], data[room:]
                self._head_bytes += len(piece)
                data = self._parse(piece) + data

    def _parse(self, data: bytes) -> bytes:
        """Parse data, and return what must be parsed again."""
        self._unset_keepalive_if_required()
        try:
            self.parser.feed_data(data)
        except HttpParserError:
            self.send_400_response("Invalid HTTP request received.")
        except HttpParserUpgrade as upgrade:
            head, self._plain_head = self._plain_head, b""
            if head:
                self.parser, self._head_bytes = HttpRequestParser(self), 0
                return head + data[upgrade.args[0] :]
        return b""

    def on_message_begin(self) -> None:
        """Start the time for a request."""
        self.closes_at, self._is_receiving = time.monotonic() + REQUEST_S, True
        super().on_message_begin()

    def on_headers_complete(self) -> None:
        """Start a request. Java's client offers HTTP/2, at which httptools would skip the body."""
        if self.parser.should_upgrade() and b"upgrade" in dict(self.headers):
            version = self.parser.get_http_version().encode()
            lines = [b"%b %b HTTP/%b" % (self.parser.get_method(), self.url, version)]
            lines += [b"%b:%b" % field for field in self.headers if field[0] != b"upgrade"]
            self._plain_head = b"\r\n".join([*lines, b"", b""])
        else:
            super().on_headers_complete()
            self.cycle.transport = self._replies  # type: ignore[assignment]

    def on_body(self, body: bytes) -> None:
        """Take a part of the body, which the application limits."""
        self._head_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Start the time for the reply."""
        if self._plain_head:
            return
        self.closes_at, self._is_receiving = time.monotonic() + REPLY_S, False
        self._head_bytes, self.is_waiting = 0, not self.cycle.response_complete
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """Send the reply, and start the idle time."""
        self._replies.flush()
        self.is_waiting = False
        if not (self._is_receiving or self.pipeline or self.flow.write_paused):
            self.closes_at = time.monotonic() + IDLE_S
        if self in self._web.connections:
            self._web.connections.move_to_end(self)
        super().on_response_complete()

    def send_400_response(self, msg: str) -> None:
        """Refuse what is not HTTP with a problem of the protocol."""
        self._close_with(refusal(self._web.node, codec.Refused(msg)))

    def _close_with(self, reply: codec.Reply) -> None:
        fields = b"".join([b"%b: %b\r\n" % field for field in reply.headers])
        head = STATUS_LINE[reply.status] + fields + b"connection: close\r\n\r\n"
        self.transport.write(head + reply.body)
        self.transport.close()
