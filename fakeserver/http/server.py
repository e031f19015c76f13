"""The HTTP/1.1 server of a node: an ``asyncio.Protocol`` on h11.

It is built directly on h11, because faults need access to the raw response bytes, which uvicorn
only exposes through private APIs.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Protocol

from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES, NodeRequestAuthorizer
from fakeserver.http.listener import ConnectionListener
from fakeserver.http.messages import H11Exchange, HttpRequest
from fakeserver.model import peer_messages
from fakeserver.model.events import Answer
from palserver.model.problems import problem_response
from palserver.model.requests import ClientCall, Status
from palserver.wire import codec
from palserver.wire.guard import ResponseSigner, unauthorized_response

PEER_PATH = "/v1/peer/"
ACCEPT_ITERATIONS = 3  # Event loop iterations until an accepted connection has its protocol.
SHUTDOWN_TIMEOUT_S = 1.0  # How long to wait for the last responses.
FIRST_REQUEST_GRACE_S = 0.01  # How long a new connection is protected from eviction.
OVERLOAD_RETRY_AFTER_S = 1.0  # The Retry-After value when file descriptors run out.

# Client input per event loop iteration: about 25 checkouts or 200 batched renewals. On an
# overloaded machine, these take as long as a test's heartbeat interval.
READ_BUDGET_BYTES = 8 * 1024

# Much longer than any renewal interval, so that renewals do not need new connections.
KEEP_ALIVE_TIMEOUT_S = 3600.0

# The subjectAltName types that identify hosts. Values of other types may not be strings.
HOST_SAN_TYPES = frozenset({"DNS", "IP Address"})

Respond = Callable[[Answer | codec.Refused], object]
Cancel = Callable[[], object]


class RequestHandler(Protocol):
    """Handles decoded requests: a `StateMachineDriver`, or a wrapper that injects faults."""

    def submit(self, call: ClientCall, respond: Respond) -> Cancel | None:
        """Submit a client's request. ``respond`` is called once, possibly before this returns.

        Returns:
            An optional function that cancels the request if the client disconnects.

        Raises:
            Refused: The node has halted.
        """

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Return the response to a peer's request. Raises Refused if there is none."""

    def node_info(self) -> dict[str, object]:
        """Return the fields that identify the node in every response."""


class HttpConnection(asyncio.Protocol):
    """A server-side connection, which handles one request at a time."""

    transport: asyncio.Transport

    def __init__(self, server: HttpServer, *, peers_only: bool = False) -> None:
        """Set up an HTTP connection. With ``peers_only``, clients get an overload error."""
        self.request: HttpRequest | None = None
        self.on_disconnect: Cancel | None = None  # Cancels the pending request.
        self.was_used = True  # Cleared by each sweep for idle connections.
        self.grace_until = 0.0  # A new connection is not evicted before this loop time.
        self._server = server
        self._exchange: H11Exchange | None = None
        self._buffer = b""
        self._is_busy = False  # Whether a response is pending.
        self._should_close = False
        self._is_write_paused = False
        self._peers_only = peers_only
        self._is_peer = False  # Whether the sender is an authenticated cluster node.
        self._cert_names: tuple[str, ...] = ()

    @property
    def is_idle(self) -> bool:
        """Whether the connection may be evicted for another client. Peers are never evicted."""
        return not (self._is_busy or self._should_close or self._is_peer or self._buffer)

    @property
    def unread_bytes(self) -> int:
        """The number of bytes received but not yet parsed."""
        return len(self._buffer)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Add the connection to the server."""
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        certificate = transport.get_extra_info("peercert") or {}
        names = certificate.get("subjectAltName", ())
        self._cert_names = tuple([name for kind, name in names if kind in HOST_SAN_TYPES])
        self.grace_until = asyncio.get_running_loop().time() + FIRST_REQUEST_GRACE_S
        self._server.connections[self] = None

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's signature
        """Cancel the request, and remove the connection from the server."""
        if self.on_disconnect is not None:
            self.on_disconnect()
        self._server.remove_connection(self)

    def data_received(self, data: bytes) -> None:
        """Parse incoming data, or apply backpressure if it cannot be handled yet.

        Clients share a read budget per loop iteration. Peers are exempt, to keep heartbeats timely.
        """
        if self._should_close:
            return  # Ignore data after the connection's last request (RFC 9112, 9.6).
        self.was_used = True
        self._buffer += data
        if (
            self._is_busy
            or self._is_write_paused
            or not (self._is_peer or self._server.reserve_read_budget(self))
        ):
            self.transport.pause_reading()
        else:
            self._process_buffer()

    def pause_writing(self) -> None:
        """Stop handling requests while the client is not reading its responses."""
        self._is_write_paused = True

    def resume_writing(self) -> None:
        """Resume handling requests."""
        self._is_write_paused = False
        self.read_next()

    def send(self, response: codec.Reply) -> None:
        """Send the response to the current request, through the fault injection hook if set."""
        exchange = self._exchange
        assert exchange is not None
        data = exchange.encode(response, close=self._should_close)
        self._should_close = self._should_close or exchange.must_close
        if self._server.send_hook is None:
            self.transport.write(data)
            self.finish_response()
        else:
            self._server.send_hook(self, data)

    def finish_response(self) -> None:
        """Move on to the next request, or close, once the response has been sent."""
        self.request = self.on_disconnect = self._exchange = None
        self._is_busy = False
        if self._should_close:
            self.transport.close()
        elif self._buffer:
            # Defer this, because the node may still be handling an event.
            asyncio.get_running_loop().call_soon(self.read_next)

    def close(self) -> None:
        """Close the connection once any pending response has been sent."""
        self._should_close = True
        if not self._is_busy:
            self.transport.close()

    def close_if_unused(self) -> None:
        """Close the connection if there was no request since the last call."""
        if not self.was_used:
            self.close()
        self.was_used = self._is_busy

    def read_next(self) -> None:
        """Process the next buffered request, if the connection is ready for it."""
        if self._buffer and not (
            self._is_busy or self._is_write_paused or self.transport.is_closing()
        ):
            self.transport.resume_reading()
            self._process_buffer()

    def _process_buffer(self) -> None:
        """Dispatch the buffered request if complete. On a parse error, respond and close."""
        data, self._buffer = self._buffer, b""
        try:
            request = self._parse(data)
        except codec.Refused as error:
            self._is_busy = self._should_close = True
            self.send(self._server.encode(error))
            return
        if request is not None:
            self._dispatch(request)

    def _parse(self, data: bytes) -> HttpRequest | None:
        """Feed data to the HTTP parser, and return the request once it is complete."""
        if self._exchange is None:
            get_body_limit = partial(self._server.body_limit_bytes, cert_names=self._cert_names)
            self._exchange = H11Exchange(get_body_limit)
        request = self._exchange.feed(data)
        if request is None:
            interim = self._exchange.continue_response()
            # The fault injection hook cannot send "100 Continue". Clients proceed without it.
            if interim and self._server.send_hook is None:
                self.transport.write(interim)
        elif self._exchange.must_close:
            self._should_close = True
        elif pipelined := self._exchange.trailing_data:
            self._buffer = pipelined
            # Otherwise, an EOF could close the connection before these requests are handled.
            self.transport.pause_reading()
        return request

    def _dispatch(self, request: HttpRequest) -> None:
        """Pass a request to the server, or reject it if the connection is reserved for peers."""
        self.request = request
        self.grace_until = 0.0  # The first request ends the protection from eviction.
        self._is_busy = True
        guard = self._server.guard
        is_peer_path = request.path.startswith(PEER_PATH)
        self._is_peer = is_peer_path and guard.is_peer(request.headers, self._cert_names)
        self._server.mark_used(self)
        if self._peers_only and not self._is_peer:
            self._should_close = True
            self.send(self._server.overload_response())
            return
        cancel = self._server.handle_request(request, self.send, self._cert_names)
        # If the request is still pending, cancel it on disconnect. Keep any callback that fault
        # injection has already installed.
        if self.request is request and self.on_disconnect is None:
            self.on_disconnect = cancel


class HttpServer:
    """Serves one node on a loopback port. Faults may replace its attributes at any time.

    Attributes:
        endpoint: Handles the decoded requests.
        guard: Authenticates requests and signs responses.
        send_hook: If set, sends each encoded response and then calls ``finish_response``.
    """

    def __init__(
        self,
        endpoint: RequestHandler,
        guard: NodeRequestAuthorizer = NodeRequestAuthorizer(),  # noqa: B008 - a frozen value
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Create a server that passes the requests admitted by ``guard`` to ``endpoint``."""
        self.endpoint = endpoint
        self.guard = guard
        self.tls = tls
        # Fault injection sets this to delay, corrupt or drop responses.
        self.send_hook: Callable[[HttpConnection, bytes], object] | None = None
        self.connections: dict[HttpConnection, None] = {}  # Least recently used first.
        self.address = ("", 0)
        self._listener: ConnectionListener | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._all_closed = asyncio.Event()
        self._read_bytes = 0  # Client input in this event loop iteration.
        # Connections that exceeded the read budget, and wait for a later iteration.
        self._deferred: deque[HttpConnection] = deque()

    async def open(self, listener: socket.socket) -> None:
        """Accept connections on ``listener``, a bound socket that the server will close."""
        self.address = listener.getsockname()[:2]
        self._listener = ConnectionListener(
            listener,
            protocol_factory=lambda peers_only: HttpConnection(self, peers_only=peers_only),
            close_idle_connection=self._close_longest_idle,
            overload_response=lambda: H11Exchange(self.body_limit_bytes).encode(
                self.overload_response(), close=True
            ),
            tls=lambda: self.tls,
        )
        await self._listener.open()
        if self._idle_timer is None:
            self._sweep_unused()

    def stop_accepting(self) -> None:
        """Stop accepting. Wait ``ACCEPT_ITERATIONS`` loop iterations before `close_port`.

        Otherwise, asyncio loses the connections that it is still setting up.
        """
        if self._listener is not None:
            self._listener.pause()

    def close_port(self) -> None:
        """Refuse new connections. Existing ones stay open."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    async def close(self) -> None:
        """Shut down gracefully, aborting connections whose responses do not finish in time."""
        self.stop_accepting()
        for _ in range(ACCEPT_ITERATIONS):
            await asyncio.sleep(0)  # Let connections that were just accepted finish their setup.
        self.close_port()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        for connection in tuple(self.connections):
            connection.close()
        if self.connections:
            self._all_closed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                    await self._all_closed.wait()
        for connection in tuple(self.connections):
            connection.transport.abort()

    def remove_connection(self, connection: HttpConnection) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection, None)
        if not self.connections:
            self._all_closed.set()

    def mark_used(self, connection: HttpConnection) -> None:
        """Mark a connection as the most recently used."""
        self.connections[connection] = self.connections.pop(connection, None)

    def reserve_read_budget(self, connection: HttpConnection) -> bool:
        """Charge a client's input to this loop iteration, or defer it and return False.

        Without a budget, a burst of requests could delay heartbeats enough to trigger a failover.
        """
        if not self._read_bytes:
            asyncio.get_running_loop().call_soon(self._reset_read_budget)
        has_budget = self._read_bytes < READ_BUDGET_BYTES
        self._read_bytes += connection.unread_bytes
        if not has_budget:
            self._deferred.append(connection)
        return has_budget

    def _reset_read_budget(self) -> None:
        self._read_bytes = 0
        while self._deferred and self._read_bytes < READ_BUDGET_BYTES:
            connection = self._deferred.popleft()
            self.reserve_read_budget(connection)
            connection.read_next()

    def overload_response(self) -> codec.Reply:
        """Build the response for a client that is rejected because descriptors have run out."""
        detail = "This node has run out of file descriptors for new connections."
        error = problem_response("overloaded", detail, retry_after_s=OVERLOAD_RETRY_AFTER_S)
        return self.encode(
            Answer(token=0, status=error.status, body=self._with_node_info(error.body))
        )

    def handle_request(
        self,
        request: HttpRequest,
        respond: Callable[[codec.Reply], object],
        cert_names: tuple[str, ...] = (),
    ) -> Cancel | None:
        """Authenticate and route a request. ``respond`` is called once, possibly synchronously.

        ``cert_names`` are the host names in the sender's TLS certificate.

        Returns:
            An optional function that cancels the request if the client disconnects.
        """
        signer = self.guard.signer
        if signer is not None:
            respond = _with_signature(respond, signer, request)
        try:
            is_peer_path = request.path.startswith(PEER_PATH)
            if is_peer_path:
                self.guard.check_peer(request.headers, cert_names)
            else:
                self.guard.check_host_and_origin(request.headers)
            limit_bytes = MAX_PEER_MESSAGE_BYTES if is_peer_path else codec.MAX_REQUEST_BYTES
            if len(request.body) > limit_bytes:
                raise codec.body_too_large_error(limit_bytes)
            if is_peer_path:
                respond(self._handle_peer_request(request))
                return None
            call = codec.decode_request(
                method=request.method, path=request.path, headers=request.headers, body=request.body
            )
            if not self.guard.is_authorized(call.request, request.headers):
                # The error depends on whether this node is master, so query its status first.
                reject = partial(self._reject_unauthorized, request.headers, respond)
                return self.endpoint.submit(ClientCall(request=Status()), reject)
            return self.endpoint.submit(call, lambda result: respond(self.encode(result)))
        except codec.Refused as error:
            respond(self.encode(error))
            return None

    def _reject_unauthorized(
        self,
        headers: codec.Headers,
        respond: Callable[[codec.Reply], object],
        status: Answer | codec.Refused,
    ) -> None:
        is_master = isinstance(status, Answer) and status.body.get("state") == "master"
        has_key = b"authorization" in dict(headers)
        rejection = unauthorized_response(has_key=has_key, is_master=is_master)
        respond(codec.write_reply(rejection.status, self._with_node_info(rejection.body)))

    def body_limit_bytes(
        self, path: str, headers: codec.Headers, cert_names: tuple[str, ...] = ()
    ) -> int:
        """Return the maximum body size. Only peers may send large bodies, such as seat tables."""
        is_peer = path.startswith(PEER_PATH) and self.guard.is_peer(headers, cert_names)
        return MAX_PEER_MESSAGE_BYTES if is_peer else codec.MAX_REQUEST_BYTES

    def encode(self, result: Answer | codec.Refused) -> codec.Reply:
        """Encode a result as an HTTP response, adding the node's identity to errors."""
        if isinstance(result, Answer):
            return codec.write_reply(result.status, result.body)
        return codec.write_reply(
            result.status, self._with_node_info(result.body()), allow=result.allow
        )

    def _with_node_info(self, problem_body: Mapping[str, object]) -> dict[str, object]:
        """Add the fields that identify the node in every response."""
        try:
            return {**self.endpoint.node_info(), **problem_body}
        except codec.Refused:  # The node halted during this request.
            return dict(problem_body)

    def _handle_peer_request(self, request: HttpRequest) -> codec.Reply:
        """Decode a consensus request from a peer, and return the node's encoded response."""
        if request.method != "POST":
            detail = f"{request.method} is not allowed for peer requests; use POST."
            raise codec.Refused(detail, status=405, allow="POST")
        kind = request.path.removeprefix(PEER_PATH)
        try:
            message = peer_messages.decode(kind, codec.decode_json_object(request.body))
        except ValueError as error:
            raise codec.Refused(f"Invalid peer message: {error}.") from error
        if isinstance(message, peer_messages.PeerResponse):
            raise codec.Refused("Invalid peer message: expected a request, got a response.")
        return codec.write_reply(
            200, peer_messages.encode(self.endpoint.handle_peer_request(message))
        )

    def _close_longest_idle(self) -> bool:
        """Evict the least recently used idle connection, or return False if there is none.

        Its client will reconnect when needed. New connections get a grace period to send a request.
        """
        now = asyncio.get_running_loop().time()
        for connection in tuple(self.connections):
            if not connection.is_idle:
                self.mark_used(connection)  # Move it to the end, to speed up the next search.
            elif now >= connection.grace_until:
                connection.close()
                return True
        return False

    def close_idle(self) -> None:
        """Close idle client connections, and any handshakes that stalled while TLS was off."""
        for connection in tuple(self.connections):
            is_plain = connection.transport.get_extra_info("ssl_object") is None
            if connection.is_idle:
                connection.close()
            elif self.tls is not None and is_plain and connection.request is None:
                connection.transport.close()

    def _sweep_unused(self) -> None:
        """Close the connections that were unused since the last sweep, and schedule the next."""
        for connection in tuple(self.connections):
            connection.close_if_unused()
        self._idle_timer = asyncio.get_running_loop().call_later(
            KEEP_ALIVE_TIMEOUT_S, self._sweep_unused
        )


def _with_signature(
    respond: Callable[[codec.Reply], object], signer: ResponseSigner, request: HttpRequest
) -> Callable[[codec.Reply], object]:
    """Wrap ``respond`` so that it signs the response first."""
    request_parts = request.method, request.path, request.body
    return lambda response: respond(signer.sign(request_parts, request.headers, response))
