"""The HTTP/1.1 server of a node: an ``asyncio.Protocol`` on h11."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Protocol

from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES, NodeRequestGuard
from fakeserver.http.listener import ConnectionListener
from fakeserver.http.messages import H11Exchange, HttpRequest
from fakeserver.model import peer_messages
from fakeserver.model.events import Answer
from palserver.model.problems import problem_response
from palserver.model.requests import ClientCall, Status
from palserver.wire import codec
from palserver.wire.guard import ResponseSigner, unauthorized_response

PEER_PATH = "/v1/peer/"
ACCEPT_ITERATIONS = 3  # turns of the event loop until an accepted connection has its protocol
SHUTDOWN_TIMEOUT_S = 1.0  # time for the last replies when the server closes
FIRST_REQUEST_GRACE_S = (
    0.01  # grace period before a new connection may be closed for another client
)
OVERLOAD_RETRY_AFTER_S = 1.0  # Retry-After for a client that is refused for lack of descriptors

# Client input per turn of the event loop: 25 checkouts, or 200 renewals in batches. On an
# overloaded machine they take as long as the interval of heartbeats in a test.
READ_BUDGET_BYTES = 8 * 1024

# Much longer than any renewal interval, so that renewals do not need new connections.
KEEP_ALIVE_TIMEOUT_S = 3600.0

# The names in a certificate that are hosts, as ``ssl`` calls them. Others may not be strings.
HOST_SAN_TYPES = frozenset({"DNS", "IP Address"})

Respond = Callable[[Answer | codec.Refused], object]
Cancel = Callable[[], object]


class RequestHandler(Protocol):
    """Answers the requests: a ``NodeDriver``, or what faults put in its place."""

    def submit(self, call: ClientCall, respond: Respond) -> Cancel | None:
        """Pass on a client's request. Call ``respond`` once, possibly before returning.

        Returns:
            A function to call if the connection closes before the answer, if one is needed.

        Raises:
            Refused: the node has halted.
        """

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Return the reply to a peer's message. Raises Refused if there is none."""

    def node_info(self) -> dict[str, object]:
        """Return the members that every reply contains."""


class HttpConnection(asyncio.Protocol):
    """One connection. It reads a request, waits for the answer, then reads the next request.

    ``when_lost`` is called if the connection closes before the reply is sent. With ``is_refused``
    it serves only other nodes.
    """

    transport: asyncio.Transport

    def __init__(self, server: HttpServer, *, peers_only: bool = False) -> None:
        self.request: HttpRequest | None = None
        self.on_disconnect: Cancel | None = None
        self.was_used = True
        # Until when the first request is expected, by the clock of the event loop.
        self.grace_until = 0.0
        self._server = server
        self._exchange: H11Exchange | None = None
        self._unread = b""
        self._is_busy = False
        self._is_last = False
        self._is_full = False
        self._is_refused = peers_only
        self._is_peer = False
        self._certified: tuple[str, ...] = ()

    @property
    def is_idle(self) -> bool:
        """Whether it may be closed for another client. Nodes keep their connections."""
        return not (self._is_busy or self._is_last or self._is_peer or self._unread)

    @property
    def unread_bytes(self) -> int:
        """How much has arrived of the next request."""
        return len(self._unread)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Add the connection to the server."""
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        certificate = transport.get_extra_info("peercert") or {}
        names = certificate.get("subjectAltName", ())
        self._certified = tuple([name for kind, name in names if kind in HOST_SAN_TYPES])
        self.grace_until = asyncio.get_running_loop().time() + FIRST_REQUEST_GRACE_S
        self._server.connections[self] = None

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's signature
        """Cancel the request, and remove the connection from the server."""
        if self.on_disconnect is not None:
            self.on_disconnect()
        self._server.remove_connection(self)

    def data_received(self, data: bytes) -> None:
        """Parse a request, or keep the data until the previous request is answered."""
        if self._is_last:
            return  # RFC 9112, 9.6: nothing is read after the last request of a connection
        self.was_used = True
        self._unread += data
        if (
            self._is_busy
            or self._is_full
            or not (self._is_peer or self._server.reserve_read_budget(self))
        ):
            self.transport.pause_reading()
        else:
            self._read()

    def pause_writing(self) -> None:
        """Accept no further request while the client does not read the replies."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Accept requests again."""
        self._is_full = False
        self.read_next()

    def send(self, reply: codec.Reply) -> None:
        """Send the reply to the current request."""
        exchange = self._exchange
        assert exchange is not None
        data = exchange.encode(reply, close=self._is_last)
        self._is_last = self._is_last or exchange.must_close
        if self._server.send_hook is None:
            self.transport.write(data)
            self.finish_response()
        else:
            self._server.send_hook(self, data)

    def finish_response(self) -> None:
        """Continue with the next request after the reply is sent."""
        self.request = self.on_disconnect = self._exchange = None
        self._is_busy = False
        if self._is_last:
            self.transport.close()
        elif self._unread:
            # Not at once: the node may still be handling an event.
            asyncio.get_running_loop().call_soon(self.read_next)

    def close(self) -> None:
        """Close the connection, after the reply to the current request."""
        self._is_last = True
        if not self._is_busy:
            self.transport.close()

    def close_if_unused(self) -> None:
        """Close the connection if there was no request since the last call."""
        if not self.was_used:
            self.close()
        self.was_used = self._is_busy

    def read_next(self) -> None:
        """Read the next request, if it has arrived and may be answered now."""
        if self._unread and not (self._is_busy or self._is_full or self.transport.is_closing()):
            self.transport.resume_reading()
            self._read()

    def _read(self) -> None:
        data, self._unread = self._unread, b""
        try:
            request = self._parse(data)
        except codec.Refused as refused:
            self._is_busy = self._is_last = True
            self.send(self._server.encode(refused))
            return
        if request is not None:
            self._answer(request)

    def _parse(self, data: bytes) -> HttpRequest | None:
        if self._exchange is None:
            limit_of = partial(self._server.body_limit_bytes, cert_names=self._certified)
            self._exchange = H11Exchange(limit_of)
        request = self._exchange.feed(data)
        if request is None:
            interim = self._exchange.continue_response()
            # Faults on replies do not support this one. Clients send the body without it.
            if interim and self._server.send_hook is None:
                self.transport.write(interim)
        elif self._exchange.must_close:
            self._is_last = True
        elif unread := self._exchange.trailing_data:
            self._unread = unread
            # Otherwise the end of the connection would be noticed before these requests are read.
            self.transport.pause_reading()
        return request

    def _answer(self, request: HttpRequest) -> None:
        self.request = request
        self.grace_until = 0.0
        self._is_busy = True
        guard = self._server.guard
        is_from_peer = request.path.startswith(PEER_PATH)
        self._is_peer = is_from_peer and guard.is_peer(request.headers, self._certified)
        self._server.mark_used(self)
        if self._is_refused and not self._is_peer:
            self._is_last = True
            self.send(self._server.overload_response())
            return
        cancel = self._server.handle_request(request, self.send, self._certified)
        if self.request is request and self.on_disconnect is None:
            self.on_disconnect = cancel


class HttpServer:
    """Serves one node on a port of the loopback interface, on one event loop.

    Faults replace two attributes at any time. ``endpoint`` answers the requests. ``send`` gets the
    bytes of each reply and calls ``finish`` of the connection when they are sent; None writes them
    to the socket at once. ``guard`` checks requests and signs the replies, ``tls`` encrypts them.

    ``connections`` has the least recently used one first.
    """

    def __init__(
        self,
        endpoint: RequestHandler,
        guard: NodeRequestGuard = NodeRequestGuard(),  # noqa: B008 - a frozen value
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.endpoint = endpoint
        self.guard = guard
        self.tls = tls
        self.send_hook: Callable[[HttpConnection, bytes], object] | None = None
        self.connections: dict[HttpConnection, None] = {}
        self.address = ("", 0)
        self._listener: ConnectionListener | None = None
        self._sweep: asyncio.TimerHandle | None = None
        self._is_empty = asyncio.Event()
        self._read_bytes = 0  # in this turn of the event loop
        # Connections whose requests wait for a later turn.
        self._postponed: deque[HttpConnection] = deque()

    async def open(self, listener: socket.socket) -> None:
        """Accept connections on ``listener``, a bound socket that the server will close."""
        self.address = listener.getsockname()[:2]
        self._listener = ConnectionListener(
            listener,
            protocol_factory=lambda is_refused: HttpConnection(self, peers_only=is_refused),
            close_idle_connection=self._close_longest_idle,
            overload_response=lambda: H11Exchange(self.body_limit_bytes).encode(
                self.overload_response(), close=True
            ),
            tls=lambda: self.tls,
        )
        await self._listener.open()
        if self._sweep is None:
            self._close_unused()

    def stop_accepting(self) -> None:
        """Accept no new connections. Call ``close_port`` ``ACCEPT_ITERATIONS`` turns later.

        asyncio loses connections that it is accepting when the port is closed.
        """
        if self._listener is not None:
            self._listener.pause()

    def close_port(self) -> None:
        """Refuse new connections. Existing ones stay open."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    async def close(self) -> None:
        """Close the port, then each connection after the reply to its current request."""
        self.stop_accepting()
        for _ in range(ACCEPT_ITERATIONS):
            await asyncio.sleep(0)
        self.close_port()
        if self._sweep is not None:
            self._sweep.cancel()
        for connection in tuple(self.connections):
            connection.close()
        if self.connections:
            self._is_empty.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                    await self._is_empty.wait()
        for connection in tuple(self.connections):
            connection.transport.abort()

    def remove_connection(self, connection: HttpConnection) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection, None)
        if not self.connections:
            self._is_empty.set()

    def mark_used(self, connection: HttpConnection) -> None:
        """Mark a connection as the most recently used."""
        self.connections[connection] = self.connections.pop(connection, None)

    def reserve_read_budget(self, connection: HttpConnection) -> bool:
        """Whether a client's request may be read now. If not, it is read in a later turn.

        A thousand requests in one turn of the event loop would delay the heartbeats until another
        node is elected.
        """
        if not self._read_bytes:
            asyncio.get_running_loop().call_soon(self._begin_turn)
        may_read = self._read_bytes < READ_BUDGET_BYTES
        self._read_bytes += connection.unread_bytes
        if not may_read:
            self._postponed.append(connection)
        return may_read

    def _begin_turn(self) -> None:
        self._read_bytes = 0
        while self._postponed and self._read_bytes < READ_BUDGET_BYTES:
            connection = self._postponed.popleft()
            self.reserve_read_budget(connection)
            connection.read_next()

    def overload_response(self) -> codec.Reply:
        """Return the reply to a client for whose connection there is no room."""
        detail = "This node has no descriptor left for more connections."
        refused = problem_response("overloaded", detail, retry_after_s=OVERLOAD_RETRY_AFTER_S)
        return self.encode(
            Answer(token=0, status=refused.status, body=self._with_node_info(refused.body))
        )

    def handle_request(
        self,
        request: HttpRequest,
        respond: Callable[[codec.Reply], object],
        cert_names: tuple[str, ...] = (),
    ) -> Cancel | None:
        """Pass a request to the endpoint. Call ``respond`` once, possibly before returning.

        ``certified`` has the names in the certificate of the sender.

        Returns:
            A function to call if the connection closes before the reply, if one is needed.
        """
        signer = self.guard.signer
        if signer is not None:
            respond = _signed(respond, signer, request)
        try:
            is_from_peer = request.path.startswith(PEER_PATH)
            if is_from_peer:
                self.guard.check_peer(request.headers, cert_names)
            else:
                self.guard.check_host_and_origin(request.headers)
            limit_bytes = MAX_PEER_MESSAGE_BYTES if is_from_peer else codec.MAX_REQUEST_BYTES
            if len(request.body) > limit_bytes:
                raise codec.body_too_large_error(limit_bytes)
            if is_from_peer:
                respond(self._answer_peer(request))
                return None
            call = codec.decode_request(
                method=request.method, path=request.path, headers=request.headers, body=request.body
            )
            if not self.guard.is_authorized(call.request, request.headers):
                refuse = partial(self._refuse_stranger, request.headers, respond)
                return self.endpoint.submit(ClientCall(request=Status()), refuse)
            return self.endpoint.submit(call, lambda answer: respond(self.encode(answer)))
        except codec.Refused as refused:
            respond(self.encode(refused))
            return None

    def _refuse_stranger(
        self,
        headers: codec.Headers,
        respond: Callable[[codec.Reply], object],
        status: Answer | codec.Refused,
    ) -> None:
        is_master = isinstance(status, Answer) and status.body.get("state") == "master"
        refusal = unauthorized_response(headers, is_master=is_master)
        respond(codec.write_reply(refusal.status, self._with_node_info(refusal.body)))

    def body_limit_bytes(
        self, path: str, headers: codec.Headers, cert_names: tuple[str, ...] = ()
    ) -> int:
        """Return the size limit of a body. Only the other nodes may send whole lease tables."""
        is_peer = path.startswith(PEER_PATH) and self.guard.is_peer(headers, cert_names)
        return MAX_PEER_MESSAGE_BYTES if is_peer else codec.MAX_REQUEST_BYTES

    def encode(self, answer: Answer | codec.Refused) -> codec.Reply:
        """Encode an answer, or a refusal with the members that every reply contains."""
        if isinstance(answer, Answer):
            return codec.write_reply(answer.status, answer.body)
        return codec.write_reply(
            answer.status, self._with_node_info(answer.body()), allow=answer.allow
        )

    def _with_node_info(self, problem_body: Mapping[str, object]) -> dict[str, object]:
        """Add the members that every reply contains."""
        try:
            return {**self.endpoint.node_info(), **problem_body}
        except codec.Refused:  # the node halts on this request
            return dict(problem_body)

    def _answer_peer(self, request: HttpRequest) -> codec.Reply:
        if request.method != "POST":
            detail = f"{request.method} is not allowed between nodes; use POST."
            raise codec.Refused(detail, status=405, allow="POST")
        kind = request.path.removeprefix(PEER_PATH)
        try:
            message = peer_messages.decode(kind, codec.decode_json_object(request.body))
        except ValueError as error:
            raise codec.Refused(f"Not a message between nodes: {error}.") from error
        if isinstance(message, peer_messages.PeerResponse):
            raise codec.Refused("Not a message between nodes: a reply without a request.")
        return codec.write_reply(
            200, peer_messages.encode(self.endpoint.handle_peer_request(message))
        )

    def _close_longest_idle(self) -> bool:
        """Close the connection that was unused for the longest time. Return False if all are used.

        A client opens a new one when it needs it. The first request may still be on its way.
        """
        now = asyncio.get_running_loop().time()
        for connection in tuple(self.connections):
            if not connection.is_idle:
                self.mark_used(connection)
            elif now >= connection.grace_until:
                connection.close()
                return True
        return False

    def close_idle(self) -> None:
        """Close idle connections of clients, and handshakes that stalled while TLS was off."""
        for connection in tuple(self.connections):
            is_plain = connection.transport.get_extra_info("ssl_object") is None
            if connection.is_idle:
                connection.close()
            elif self.tls is not None and is_plain and connection.request is None:
                connection.transport.close()

    def _close_unused(self) -> None:
        """Close connections without a request in the last ``KEEP_ALIVE_TIMEOUT_S`` seconds, and repeat."""
        for connection in tuple(self.connections):
            connection.close_if_unused()
        self._sweep = asyncio.get_running_loop().call_later(
            KEEP_ALIVE_TIMEOUT_S, self._close_unused
        )


def _signed(
    respond: Callable[[codec.Reply], object], signer: ResponseSigner, request: HttpRequest
) -> Callable[[codec.Reply], object]:
    """Return a function that signs a reply before it is sent."""
    asked = request.method, request.path, request.body
    return lambda reply: respond(signer.sign(asked, request.headers, reply))
