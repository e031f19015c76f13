"""A minimal HTTP/1.1 client for peer messages.

Each peer and message kind has its own persistent connection, so a slow append cannot delay a
heartbeat. A general-purpose client would cost more than all other heartbeat processing.

A timeout closes the connection. Failures are not reported; the node simply gets no response.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections import deque
from collections.abc import Callable

from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES
from fakeserver.http.resolver import PeerResolver
from palserver.model.addresses import DEFAULT_PORTS

MAX_HEADER_BYTES = 64 * 1024
HANDSHAKE_TIMEOUT_S = 3.0  # Usually milliseconds, but up to a second on an overloaded machine.
JSON_HEADERS = b"content-type: application/json\r\ncontent-length: %d\r\n\r\n"

_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]{1,9})\r\n", re.IGNORECASE)


class PeerClient:
    """Sends messages of one kind to one peer, one at a time. Use it from one event loop only.

    Only connecting uses a task, because election messages must be sent without delay.

    Args:
        peer: The host and port. If the port is 0, ports 27000 to 27009 are tried.
        max_queued: The queue size. When the queue is full, the oldest message is dropped.
        timeout_s: The request timeout. A TLS handshake gets ``HANDSHAKE_TIMEOUT_S`` in addition.
        on_response: Called with the kind and body of each response.
        secret: Authenticates this node, as an alternative to the certificate in ``tls``.
        on_auth_failure: Called once if authentication fails, with the TLS error if there is one.
        stale_timeout_s: How long to wait on a reused connection before retrying on a new one, in
            case a firewall dropped it. None disables this.
        on_reconnected: Called if that retry succeeds, so that other connections can be replaced.
    """

    def __init__(
        self,
        peer: tuple[str, int],
        kind: str,
        *,
        resolver: PeerResolver,
        max_queued: int,
        timeout_s: float,
        on_response: Callable[[str, bytes], None],
        secret: str = "",
        on_auth_failure: Callable[[str], object] | None = None,
        stale_timeout_s: float | None = None,
        on_reconnected: Callable[[], object] = lambda: None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._on_auth_failure = on_auth_failure
        self._tls = tls
        self._resolver = resolver
        self._host, port = peer
        # The ports to try, in order. Port 0 means that it is unknown (T13).
        self._ports = deque([port] if port else DEFAULT_PORTS)
        self._kind = kind
        headers = f"POST /v1/peer/{kind} HTTP/1.1\r\nhost: {self._host}\r\n"
        if secret:
            headers += f"triad-secret: {secret}\r\n"
        self._header_template = headers.encode("ascii") + JSON_HEADERS
        self._queue: deque[bytes] = deque(maxlen=max_queued)
        self._timeout_s = timeout_s
        self._on_response = on_response
        self._connection: PeerConnection | None = None
        self._connect_task: asyncio.Task[None] | None = None
        self._in_flight: bytes | None = None
        self._in_flight_generation = self._generation = 0
        self._timeout_timer: asyncio.TimerHandle | None = None
        self._stale_timeout_s = stale_timeout_s
        self._stale_timer: asyncio.TimerHandle | None = None
        self._on_reconnected = on_reconnected
        self._is_retry_after_stale_connection = False
        self._is_closed = False

    def send(self, content: bytes) -> None:
        """Queue a message for sending."""
        if self._is_closed:
            return
        self._queue.append(self._header_template % len(content) + content)
        self._send_next()

    def discard_pending(self) -> None:
        """Discard the queued messages, and ignore the response to the one in flight."""
        self._queue.clear()
        self._generation += 1

    def reconnect(self) -> None:
        """Replace a reused connection that may be stale, resending any request in flight."""
        if self._connection is not None and self._connection.has_responded:
            self._disconnect()
            if self._in_flight is not None:
                self._start_connect()

    def close(self) -> None:
        """Close the connection immediately, and send no more messages."""
        self._is_closed = True
        self._queue.clear()
        self._finish_request()
        self._disconnect()

    def _send_next(self) -> None:
        """Send the next queued request, connecting if necessary, unless one is in flight."""
        if self._in_flight is not None or not self._queue:
            return
        self._in_flight = self._queue.popleft()
        self._in_flight_generation = self._generation
        loop = asyncio.get_running_loop()
        if self._connection is None:
            self._start_connect()
        else:
            self._connection.send_request(self._in_flight)
            # A firewall may have silently dropped a reused connection, so retry early on those.
            if self._stale_timeout_s is not None and self._connection.has_responded:
                self._stale_timer = loop.call_later(
                    self._stale_timeout_s, self._on_stale_connection
                )
        # Start the timer last, so that it does not delay the request.
        self._timeout_timer = loop.call_later(self._timeout_s, self._on_timeout)

    def _on_stale_connection(self) -> None:
        self._is_retry_after_stale_connection = True
        self.reconnect()

    def _restart_timer(self, timeout_s: float) -> None:
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
            self._timeout_timer = asyncio.get_running_loop().call_later(timeout_s, self._on_timeout)

    def _start_connect(self) -> None:
        loop = asyncio.get_running_loop()
        self._connect_task = loop.create_task(self._connect(), name=f"link for {self._kind}")

    async def _connect(self) -> None:
        """Connect to the peer's first reachable address, and send the pending request."""
        loop = asyncio.get_running_loop()
        server_hostname = self._host if self._tls else None
        for address in await self._resolver.resolve():
            try:
                _, connection = await loop.create_connection(
                    self._create_protocol,
                    address,
                    self._ports[0],
                    ssl=self._tls,
                    server_hostname=server_hostname,
                )
                break
            except OSError as error:
                self._report_tls_error(error)
        else:
            self._fail_request()
            return
        self._connection = connection
        if self._in_flight is not None:
            connection.send_request(self._in_flight)
        if self._tls is not None:
            self._restart_timer(self._timeout_s)  # The handshake had its own timeout.

    def _create_protocol(self) -> PeerConnection:
        """Return the protocol for a socket that has just connected. A TLS handshake follows."""
        # A handshake can outlast the request timeout. If each timeout restarted it, none would
        # finish, and the triad would never reach a quorum.
        if self._tls is not None:
            self._restart_timer(max(self._timeout_s, HANDSHAKE_TIMEOUT_S))
        return PeerConnection(self._handle_response, self._on_connection_lost)

    def _handle_response(self, body: bytes | None) -> None:
        """Deliver a response and send the next request. ``body`` is None for an HTTP error."""
        generation = self._in_flight_generation
        if self._is_forbidden():
            self._report_auth_failure("")  # HTTP 403, so there is no TLS error to report.
        if self._is_retry_after_stale_connection:
            self._on_reconnected()  # Our other connections to this peer are probably stale too.
        self._finish_request()
        if body is None:
            self._try_next_port()  # An unrelated server may be using this port.
        elif generation == self._generation:  # Otherwise, the request has been discarded.
            self._on_response(self._kind, body)
        self._send_next()

    def _is_forbidden(self) -> bool:
        return self._connection is not None and self._connection.is_forbidden

    def _report_auth_failure(self, reason: str) -> None:
        # While searching for the port, a rejection may come from another triad's server.
        if self._on_auth_failure and len(self._ports) == 1:
            self._on_auth_failure(reason)
            self._on_auth_failure = None

    def _report_tls_error(self, error: Exception | None) -> None:
        # An unexpected EOF only means that the peer was killed.
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
            self._report_auth_failure(
                getattr(error, "verify_message", "") or error.reason or str(error)
            )

    def _on_connection_lost(self, connection: PeerConnection, error: Exception | None) -> None:
        """Retry or fail the request in flight when its connection closes."""
        if connection is not self._connection:
            return
        # With TLS 1.3, a peer only rejects a certificate after the handshake.
        self._report_tls_error(error)
        self._connection = None
        if self._in_flight is None:
            return
        if connection.has_responded:
            self._start_connect()  # The connection worked before, so the peer may have restarted.
        else:
            self._fail_request()

    def _on_timeout(self) -> None:
        self._disconnect()
        self._fail_request()

    def _fail_request(self) -> None:
        """Abandon the request in flight, and continue with the next one."""
        self._finish_request()
        self._try_next_port()
        self._send_next()

    def _finish_request(self) -> None:
        self._in_flight = None
        self._is_retry_after_stale_connection = False
        for timer in (self._timeout_timer, self._stale_timer):
            if timer is not None:
                timer.cancel()
        self._timeout_timer = self._stale_timer = None

    def _try_next_port(self) -> None:
        if len(self._ports) > 1:
            self._disconnect()
            self._ports.rotate(-1)

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.disconnect()
        if self._connect_task is not None:
            self._connect_task.cancel()
            self._connect_task = None


class PeerConnection(asyncio.Protocol):
    """One HTTP connection to a peer."""

    def __init__(
        self,
        on_response: Callable[[bytes | None], None],
        on_connection_lost: Callable[[PeerConnection, Exception | None], None],
    ) -> None:
        """Set the callbacks. ``on_response`` receives each body, or None for an HTTP error."""
        self._on_response = on_response
        self._on_connection_lost = on_connection_lost
        self._transport: asyncio.Transport | None = None
        self._buffer = b""
        self._expects_response = False
        self.has_responded = False  # Whether any response has arrived on this connection.
        self.is_forbidden = False  # Whether the last response had status 403.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the client that the connection has closed."""
        self._on_connection_lost(self, exc)

    def send_request(self, request: bytes) -> None:
        """Send a request. The previous one must be complete."""
        assert self._transport is not None
        self._expects_response = True
        self._transport.write(request)

    def disconnect(self) -> None:
        """Close the connection immediately."""
        self._expects_response = False
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Buffer and parse an HTTP response. Disconnect if it is unsolicited or malformed."""
        self._buffer += data
        headers, separator, body = self._buffer.partition(b"\r\n\r\n")
        if not separator and len(headers) < MAX_HEADER_BYTES and self._expects_response:
            return  # The headers are incomplete.
        length_match = _CONTENT_LENGTH.search(headers + b"\r\n")
        if not self._expects_response or length_match is None:
            self.disconnect()
            return
        content_length = int(length_match[1])
        if len(body) > content_length or content_length > MAX_PEER_MESSAGE_BYTES:
            self.disconnect()
        elif len(body) == content_length:
            self._buffer = b""
            self._expects_response = False
            self.has_responded = True
            self.is_forbidden = headers.startswith(b"HTTP/1.1 403 ")
            self._on_response(body if headers.startswith(b"HTTP/1.1 200 ") else None)
