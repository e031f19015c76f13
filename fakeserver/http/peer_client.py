"""The connections from one node to another.

There is a persistent connection for each peer and message kind, so that a slow append does not
delay a heartbeat.

It implements only the part of HTTP/1.1 that the nodes use. A general client takes more time than
the rest of a heartbeat. After a timeout the connection is closed. The node gets no error; it
notices that the reply is missing.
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
HANDSHAKE_TIMEOUT_S = 3.0  # it takes milliseconds, and a second on an overloaded machine
JSON_HEADERS = b"content-type: application/json\r\ncontent-length: %d\r\n\r\n"

_LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]{1,9})\r\n", re.IGNORECASE)


class PeerClient:
    """Sends messages of one kind to one peer, one at a time.

    ``deliver`` gets the kind and the body of each reply. At most ``limit`` messages wait; a new one
    replaces the oldest. ``timeout_s`` limits each exchange. If the port of ``peer`` is 0, the ports
    27000 to 27009 are tried. ``secret`` proves that the sender belongs to the triad, or its
    certificate in ``tls``. ``when_forbidden`` is called once if the peer refuses that, or if TLS
    fails: then with the reason.

    A message that is not answered on an older connection within ``doubt_s`` is sent again on a new
    one: a firewall may have forgotten the older. If that is answered, ``when_renewed`` is called,
    and the other links to this peer should be renewed. None: never.

    A TLS handshake is not part of an exchange; it may take ``HANDSHAKE_TIMEOUT_S``.

    All calls must come from one event loop. A task exists only while a connection is opened,
    because elections need messages to leave at once.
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
        self._when_forbidden = on_auth_failure
        self._tls = tls
        self._resolver = resolver
        self._host, port = peer
        # The first one is tried next; port 0 means that the port is unknown (T13).
        self._ports = deque([port] if port else DEFAULT_PORTS)
        self._kind = kind
        head = f"POST /v1/peer/{kind} HTTP/1.1\r\nhost: {self._host}\r\n"
        if secret:
            head += f"triad-secret: {secret}\r\n"
        self._head = head.encode("ascii") + JSON_HEADERS
        self._waiting: deque[bytes] = deque(maxlen=max_queued)
        self._timeout_s = timeout_s
        self._deliver = on_response
        self._connection: PeerConnection | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._current: bytes | None = None
        self._current_era = self._era = 0
        self._timer: asyncio.TimerHandle | None = None
        self._doubt_s = stale_timeout_s
        self._doubt: asyncio.TimerHandle | None = None
        self._when_renewed = on_reconnected
        self._is_renewed = False
        self._is_closed = False

    @property
    def queue_size(self) -> int:
        """The number of messages that wait."""
        return len(self._waiting)

    @property
    def is_idle(self) -> bool:
        """Whether no message waits and none is being sent."""
        return not self._waiting and self._current is None

    def send(self, content: bytes) -> None:
        """Send a message, after those that wait."""
        if self._is_closed:
            return
        self._waiting.append(self._head % len(content) + content)
        self._send_next()

    def discard_pending(self) -> None:
        """Drop the waiting messages, and ignore the reply to the current one."""
        self._waiting.clear()
        self._era += 1

    def reconnect(self) -> None:
        """Replace an older connection, and repeat the message that waits for its reply there."""
        if self._connection is not None and self._connection.has_responded:
            self._disconnect()
            if self._current is not None:
                self._start_connect()

    def close(self) -> None:
        """Close the connection at once, and send no more messages."""
        self._is_closed = True
        self._waiting.clear()
        self._end_exchange()
        self._disconnect()

    def _send_next(self) -> None:
        if self._current is not None or not self._waiting:
            return
        self._current, self._current_era = self._waiting.popleft(), self._era
        loop = asyncio.get_running_loop()
        if self._connection is None:
            self._start_connect()
        else:
            self._connection.send_request(self._current)
            if self._doubt_s is not None and self._connection.has_responded:
                self._doubt = loop.call_later(self._doubt_s, self._doubt_connection)
        # Last, while the peer is at work already.
        self._timer = loop.call_later(self._timeout_s, self._give_up)

    def _doubt_connection(self) -> None:
        self._is_renewed = True
        self.reconnect()

    def _restart_timer(self, timeout_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_later(timeout_s, self._give_up)

    def _start_connect(self) -> None:
        loop = asyncio.get_running_loop()
        self._connecting = loop.create_task(self._connect(), name=f"link for {self._kind}")

    async def _connect(self) -> None:
        loop, name = asyncio.get_running_loop(), self._host if self._tls else None
        for address in await self._resolver.resolve():
            try:
                _, connection = await loop.create_connection(
                    self._new_connection,
                    address,
                    self._ports[0],
                    ssl=self._tls,
                    server_hostname=name,
                )
                break
            except OSError as error:
                self._note_tls_error(error)
        else:
            self._fail()
            return
        self._connection = connection
        if self._current is not None:
            connection.send_request(self._current)
        if self._tls is not None:
            self._restart_timer(self._timeout_s)

    def _new_connection(self) -> PeerConnection:
        """Return the protocol for a socket that has just connected. A TLS handshake follows."""
        # A handshake can take longer than an exchange may. If each timeout started a new one, none
        # would finish, and the triad would never have a quorum.
        if self._tls is not None:
            self._restart_timer(max(self._timeout_s, HANDSHAKE_TIMEOUT_S))
        return PeerConnection(self._replied, self._lost)

    def _replied(self, body: bytes | None) -> None:
        era = self._current_era
        if self._is_forbidden():
            self._note_refusal("")
        if self._is_renewed:
            self._when_renewed()
        self._end_exchange()
        if body is None:
            self._try_next_port()
        elif era == self._era:
            self._deliver(self._kind, body)
        self._send_next()

    def _is_forbidden(self) -> bool:
        return self._connection is not None and self._connection.is_forbidden

    def _note_refusal(self, reason: str) -> None:
        # At an unknown port there may be a server of another triad.
        if self._when_forbidden and len(self._ports) == 1:
            self._when_forbidden(reason)
            self._when_forbidden = None

    def _note_tls_error(self, error: Exception | None) -> None:
        # A peer that is killed just ends the connection.
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
            self._note_refusal(getattr(error, "verify_message", "") or error.reason or str(error))

    def _lost(self, connection: PeerConnection, error: Exception | None) -> None:
        """Handle the end of a connection. Reconnect if it was in use: the peer may be new."""
        if connection is not self._connection:
            return
        # With TLS 1.3 a peer refuses a certificate only after the handshake.
        self._note_tls_error(error)
        self._connection = None
        if self._current is None:
            return
        if connection.has_responded:
            self._start_connect()
        else:
            self._fail()

    def _give_up(self) -> None:
        self._disconnect()
        self._fail()

    def _fail(self) -> None:
        """Handle a message that gets no reply."""
        self._end_exchange()
        self._try_next_port()
        self._send_next()

    def _end_exchange(self) -> None:
        self._current = None
        self._is_renewed = False
        for timer in (self._timer, self._doubt):
            if timer is not None:
                timer.cancel()
        self._timer = self._doubt = None

    def _try_next_port(self) -> None:
        if len(self._ports) > 1:
            self._disconnect()
            self._ports.rotate(-1)

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.disconnect()
        if self._connecting is not None:
            self._connecting.cancel()
            self._connecting = None


class PeerConnection(asyncio.Protocol):
    """One connection to a peer.

    ``replied`` is called with the body of each reply, or None if the peer refused. ``lost`` is
    called when the connection ends.
    """

    def __init__(
        self,
        replied: Callable[[bytes | None], None],
        lost: Callable[[PeerConnection, Exception | None], None],
    ) -> None:
        self._replied = replied
        self._lost = lost
        self._transport: asyncio.Transport | None = None
        self._received = b""
        self._expects_reply = False
        self.has_responded = False
        self.is_forbidden = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection."""
        self._lost(self, exc)

    def send_request(self, request: bytes) -> None:
        """Send a request. The previous one must be complete."""
        assert self._transport is not None
        self._expects_reply = True
        self._transport.write(request)

    def disconnect(self) -> None:
        """Close the connection at once."""
        self._expects_reply = False
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Parse a reply. Close the connection if it is unexpected or not from a node."""
        self._received += data
        head, end, rest = self._received.partition(b"\r\n\r\n")
        if not end and len(head) < MAX_HEADER_BYTES and self._expects_reply:
            return
        length = _LENGTH.search(head + b"\r\n")
        if (
            not self._expects_reply
            or length is None
            or not len(rest) <= int(length[1]) <= MAX_PEER_MESSAGE_BYTES
        ):
            self.disconnect()
        elif len(rest) == int(length[1]):
            self._received = b""
            self._expects_reply, self.has_responded = False, True
            self.is_forbidden = head.startswith(b"HTTP/1.1 403 ")
            self._replied(rest if head.startswith(b"HTTP/1.1 200 ") else None)
