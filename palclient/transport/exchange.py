"""One HTTP call: connect, send the request, receive the response; and the transport that makes it.

An ``Exchange`` owns at most one connection, and never blocks: its runner waits for ``fd`` or until
``due``, then calls ``advance``. So one thread runs any number of calls, the total deadline holds
however slowly the response arrives, and a call is cancelled by closing its socket.
"""

from __future__ import annotations

from contextlib import suppress

from palclient.core.flow import Answered, Call, Failed, Outcome
from palclient.transport.dial import Dial
from palclient.transport.pool import ConnectionPool
from palclient.transport.resolver import Resolve, Resolver, resolve_host
from palclient.transport.response import Response, begin_response
from palclient.transport.system import NO_SIGNAL, TransportError, convert_os_error

TYPE_CHECKING = False
if TYPE_CHECKING:
    from palclient.transport.pool import PooledConnection
    from palclient.transport.system import Nudged
    from palclient.transport.tls import TlsStream, Trust

USER_AGENT = "palclient/0.1.0"
# The most that one call reads before the others continue.
READ_BYTES = 65536


def format_authority(call: Call) -> str:
    """Return host and port as in URLs and the Host header."""
    host = call.endpoint.host
    if ":" in host:
        # The zone of a link-local address is not sent to the peer (RFC 6874).
        host = f"[{host.partition('%')[0]}]"
    elif not host.isascii():
        host = host.encode("idna").decode()
    return f"{host}:{call.endpoint.port}"


def list_headers(call: Call) -> list[tuple[str, str]]:
    """Return the headers of the request."""
    request = call.request
    found = [
        ("Host", format_authority(call)),
        ("User-Agent", USER_AGENT),
        ("Accept", "application/json, application/problem+json"),
        *request.headers,
    ]
    if request.body or request.method in {"PUT", "POST"}:
        found += [("Content-Type", "application/json"), ("Content-Length", str(len(request.body)))]
    return found


def encode_request(call: Call) -> bytes:
    """Encode the request.

    Raises ValueError for a line break in target, host or headers: it would start another request.
    """
    lines = [
        f"{call.request.method} {call.request.target} HTTP/1.1",
        *[f"{name}: {value}" for name, value in list_headers(call)],
    ]
    head = "\r\n".join(lines)
    if not head.count("\r") == head.count("\n") == len(lines) - 1:
        raise ValueError(f"line break inside a line: {lines}")
    return head.encode("ascii") + b"\r\n\r\n" + call.request.body


class Transport:
    """The connection pool and resolver of a client, shared by its threads and event loops.

    Thread-safe; each exchange belongs to the thread that drives it.

    ``resolve`` is ``resolve_host`` or a replacement: it is called on its own thread, may block,
    and may raise OSError. ``trust`` decides which certificates are accepted; None: no TLS.
    """

    def __init__(self, resolve: Resolve = resolve_host, trust: Trust | None = None) -> None:
        self.connections = ConnectionPool()
        self.names = Resolver(resolve)
        self.trust = trust

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""
        return self.connections.last_sent

    def exchange(self, call: Call, wakeup: Nudged) -> Exchange:
        """Create a call. The first ``advance`` begins the I/O."""
        return Exchange(call, wakeup, self)

    def drop_connections(self) -> None:
        """Reuse no connection that is open now: after a sleep the peers may have closed them."""
        self.connections.drop_idle()

    def forget(self) -> None:
        """In a forked child: release the parent's connections without affecting the parent."""
        self.connections.forget()
        self.names.forget()

    def close(self) -> None:
        """Close the idle connections; the others are closed when their calls end."""
        self.connections.end()


class Exchange:
    """One call. Only the thread that drives it may use it.

    A runner waits until ``fd`` is readable (writable while ``is_writing``), the wakeup is nudged,
    or ``due``. Then it calls ``advance`` with the time of the clock, until that returns the end of
    the call. If ``fd`` is -1, only the wakeup and ``due`` count. A call too early is harmless.
    """

    is_delegated = False

    def __init__(self, call: Call, wakeup: Nudged, transport: Transport) -> None:
        self.call = call
        self.fd = -1
        self.is_writing = False
        self.due = 0.0  # at once
        self._wakeup = wakeup
        self._connections = transport.connections
        self._names = transport.names
        self._trust = transport.trust
        # Whether this connection only serves to read the names in the server's certificate.
        self._asks_name = False
        self._key = (call.endpoint.host.lower(), call.endpoint.port or 0)
        self._began = 0.0
        self._dial: Dial | None = None
        self._connection: PooledConnection | None = None
        # What is still to be sent of the request.
        self._pending = b""
        self._response: Response | None = None
        self._received_bytes = 0
        self._sent = False
        self._sent_at = 0.0

    def advance(self, now: float) -> Answered | Failed | None:
        """Do what is possible without blocking. Returns the end of the call, or None."""
        try:
            connection = self._connection or self._connect(now)
            if connection is None:
                return None
            if self._pending:
                self._send(connection)
            else:
                response = self._receive(connection)
                if response is not None:
                    return self._finish(now, connection, response)
            if now >= self.call.answer_by:
                return self._fail(now, self._explain_timeout(now))
        except TransportError as error:
            return self._fail(now, error)
        except OSError as error:
            return self._fail(now, convert_os_error(error))
        return None

    def cancel(self) -> None:
        """Cancel the call at any stage; a connection without a complete response is closed."""
        if self._dial is not None:
            self._dial.cancel()
            self._dial = None
        if self._connection is not None:
            self._connections.close(self._connection)
            self._connection = None
        self.fd = -1

    def _connect(self, now: float) -> PooledConnection | None:
        """Take an idle connection, or continue to open a new one."""
        if self._dial is None:
            self._began = now
            if not self.call.may_be_held:
                self._connection = self._connections.take(self._key, now)
            if self._connection is None:
                self._dial = self._new_dial(now, self.call.connect_by)
        if self._dial is not None:
            self._connection = self._dial.advance(now)
            self.due, self.fd, self.is_writing = self._dial.due, self._dial.fd, True
        if self._connection is not None:
            self._dial = None
            self._pending = self._encode_opening(self._connection)
            self._sent_at = now
            self.due, self.fd = self.call.answer_by, self._connection.fd
        return self._connection

    def _encode_opening(self, connection: PooledConnection) -> bytes:
        """Return what to send first: the request, or the beginning of a handshake."""
        if self._trust is None:
            return encode_request(self.call)
        if connection.tls is not None:
            return connection.tls.encrypt(encode_request(self.call))
        any_name = self._trust.stream_for_any_name(self._key) if self._asks_name else None
        connection.tls = any_name or self._trust.stream(self._key)
        return connection.tls.handshake(b"")

    def _new_dial(self, now: float, by: float) -> Dial:
        by = min(by, self.call.answer_by)
        return Dial(self._key, self._connections, self._names, self._wakeup, now=now, by=by)

    def _send(self, connection: PooledConnection) -> None:
        # Record this before sending: after an interrupt, the caller must assume that it was sent.
        self._connections.last_sent = object()
        with suppress(BlockingIOError):
            count = connection.sock.send(self._pending, NO_SIGNAL)
            # Handshake bytes do not count as a sent request.
            self._sent = self._sent or connection.tls is None or connection.tls.is_ready
            self._pending = self._pending[count:]
        self.is_writing = bool(self._pending)

    def _receive(self, connection: PooledConnection) -> Response | None:
        """Read once. Returns the response when it is complete."""
        try:
            data = connection.sock.recv(READ_BYTES)
        except BlockingIOError:
            return None
        if connection.tls is not None:
            decrypted = self._decrypt(connection.tls, data)
            if decrypted is None:
                return None
            data = decrypted
        if self._response is None:
            if not data:
                raise TransportError(Outcome.CUT_SHORT, "closed the connection without an answer")
            self._response = begin_response(self.call.request.method, data)
        self._received_bytes += len(data)
        return self._response if self._response.feed(data) else None

    def _decrypt(self, tls: TlsStream, data: bytes) -> bytes | None:
        """Return what ``data`` contains; None if that was a part of the handshake."""
        was_ready = tls.is_ready
        if was_ready:
            return tls.decrypt(data)
        if not data:
            raise TransportError(Outcome.CUT_SHORT, "closed the connection during the handshake")
        self._pending = tls.handshake(data)
        if tls.is_ready:
            if self._asks_name:
                raise TransportError(Outcome.NOT_TRUSTED, tls.describe_other_name())
            self._pending += tls.encrypt(encode_request(self.call))
        self.is_writing = bool(self._pending)
        return None

    def _finish(self, now: float, connection: PooledConnection, response: Response) -> Answered:
        if connection.tls is not None and self._trust is not None:
            self._trust.keep_session(self._key, connection.tls)
        if response.leaves_open:
            self._connections.keep(connection, now)
        else:
            self._connections.close(connection)
        self._connection, self.fd = None, -1
        return Answered(
            call_id=self.call.id,
            now=now,
            sent_at=self._sent_at,
            status=response.status,
            content_type=response.content_type,
            body=response.body,
            signature=response.signature,
        )

    def _explain_timeout(self, now: float) -> TransportError:
        """Return the error for a call that reached its deadline."""
        waited = f"within {now - self._sent_at:.3g} s"
        tls = None if self._connection is None else self._connection.tls
        if tls is not None and not tls.is_ready:
            detail = f"did not complete the TLS handshake {waited}"
        elif self._pending:
            detail = f"did not take the whole request {waited}"
        elif not self._received_bytes:
            detail = f"no answer {waited}"
        else:
            detail = f"no complete answer {waited}: {self._received_bytes} bytes received"
        return TransportError(Outcome.TIMED_OUT, detail)

    def _fail(self, now: float, error: TransportError) -> Failed | None:
        """End the call, or retry it if the peer had closed the idle connection."""
        connection = self._connection
        was_reused = connection is not None and connection.reused
        is_late = error.outcome is Outcome.TIMED_OUT
        if connection is not None and was_reused and is_late:
            self._connections.close_idle_to(connection)
        self.cancel()
        wants_name = error.is_other_name and not self._asks_name
        if wants_name or (was_reused and not is_late and not self._received_bytes):
            self._asks_name = wants_name
            self._pending = b""
            self._dial = self._new_dial(now, now + self.call.connect_by - self._began)
            self.due = now
            return None
        return Failed(
            call_id=self.call.id,
            now=now,
            outcome=error.outcome,
            sent=self._sent,
            detail=error.detail,
            was_idle=was_reused,
            connected=connection is not None,
        )
