"""PeerClient, which sends messages between nodes, against a scripted peer on a real socket."""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trustme

from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES
from fakeserver.http.peer_client import HANDSHAKE_TIMEOUT_S, MAX_HEADER_BYTES, PeerClient
from fakeserver.http.ports import bind_socket
from fakeserver.http.resolver import PeerResolver
from tests.support.event_loops import run_on_loop

WAIT_TIMEOUT_S = 45.0
SHORT_TIMEOUT_S = 0.3

RequestHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter, bytes], Awaitable[None]]


def encode_response(body: bytes, status: bytes = b"200 OK") -> bytes:
    return b"HTTP/1.1 %b\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body)


class ScriptedPeer:
    """Passes each request to the next handler, and echoes once the handlers are used up.

    ``requests`` records the connection number and body of each request.
    """

    def __init__(self, *handlers: RequestHandler) -> None:
        self.handlers = deque(handlers)
        self.requests: list[tuple[int, bytes]] = []
        self.connections = 0
        self.address: tuple[str, int] = ("127.0.0.1", 0)
        self._writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Record and handle the requests of one connection until it closes."""
        self.connections += 1
        connection_number = self.connections
        self._writers.append(writer)
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                body = await reader.readexactly(
                    int(head.split(b"content-length: ")[1].split(b"\r\n")[0])
                )
                self.requests.append((connection_number, body))
                handler = self.handlers.popleft() if self.handlers else echo
                await handler(reader, writer, body)
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    def close_connections(self) -> None:
        """Close all connections from the peer's side."""
        for writer in self._writers:
            writer.close()

    def send_unsolicited(self, data: bytes) -> None:
        """Write to the most recent connection without waiting for a request."""
        self._writers[-1].write(data)

    @property
    def bodies(self) -> list[bytes]:
        """Return the bodies of the requests received."""
        return [body for _, body in self.requests]


async def echo(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes) -> None:
    """Reply with the body of the request."""
    writer.write(encode_response(body))


async def disconnect(
    _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _body: bytes
) -> None:
    """Close the connection instead of replying."""
    writer.close()


async def never_respond(
    reader: asyncio.StreamReader, _writer: asyncio.StreamWriter, _body: bytes
) -> None:
    """Wait silently until the client closes the connection."""
    await reader.read()


async def exceed_timeout(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes
) -> None:
    """Advance the clock of a `ManualClockLoop` by the short timeout, and never respond."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, ManualClockLoop)
    loop.now_s += SHORT_TIMEOUT_S
    await never_respond(reader, writer, body)


def respond_with(data: bytes) -> RequestHandler:
    """Return a request handler that sends these raw bytes."""

    async def handler(
        _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _body: bytes
    ) -> None:
        writer.write(data)

    return handler


class PeerClientHarness:
    """Wraps a PeerClient, and records its responses, reconnects and authentication failures."""

    def __init__(
        self,
        address: tuple[str, int],
        *,
        max_queued: int = 5,
        timeout_s: float = WAIT_TIMEOUT_S,
        stale_timeout_s: float | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.reconnect_count = 0
        self.responses: asyncio.Queue[bytes] = asyncio.Queue()
        self.client = PeerClient(
            address,
            "heartbeat",
            resolver=PeerResolver(address[0]),
            max_queued=max_queued,
            timeout_s=timeout_s,
            on_response=self._on_response,
            on_auth_failure=lambda _reason: self.auth_failures.append(address),
            stale_timeout_s=stale_timeout_s,
            on_reconnected=self._on_reconnected,
            tls=tls,
        )
        self.auth_failures: list[tuple[str, int]] = []
        self.send = self.client.send

    def _on_reconnected(self) -> None:
        self.reconnect_count += 1

    def _on_response(self, kind: str, body: bytes) -> None:
        assert kind == "heartbeat"
        self.responses.put_nowait(body)

    async def next_response(self) -> bytes:
        """Wait for the next response, and return its body."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            return await self.responses.get()

    @property
    def is_idle(self) -> bool:
        """Whether no message is queued or in flight."""
        return not self.client._queue and self.client._in_flight is None

    async def wait_idle(self) -> None:
        """Wait until no message is in flight."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not self.is_idle:  # noqa: ASYNC110 - no event to await
                await asyncio.sleep(0)


@asynccontextmanager
async def open_link(
    peer: ScriptedPeer,
    *,
    max_queued: int = 5,
    timeout_s: float = WAIT_TIMEOUT_S,
    stale_timeout_s: float | None = None,
) -> AsyncIterator[PeerClientHarness]:
    """Start serving the scripted peer, and yield a client harness for it."""
    server = await asyncio.start_server(peer.serve, *peer.address)
    peer.address = server.sockets[0].getsockname()
    async with server:
        link = PeerClientHarness(
            peer.address,
            max_queued=max_queued,
            timeout_s=timeout_s,
            stale_timeout_s=stale_timeout_s,
        )
        try:
            yield link
        finally:
            link.client.close()
            peer.close_connections()
            await asyncio.sleep(0)


def test_repeated_403_reports_auth_failure_once() -> None:
    """The peer responds with 503, 403 and 403, and then echoes the fourth message."""
    peer = ScriptedPeer(
        respond_with(encode_response(b"{}", b"503 Stopping")),
        *[respond_with(encode_response(b"{}", b"403 No"))] * 2,
    )

    async def main() -> None:
        async with open_link(peer) as link:
            for number in range(4):
                link.send(b"%d" % number)
                # Message 1 gets the first 403. The second 403 must not be reported again.
                if number == 1:
                    await link.wait_idle()
                    assert link.auth_failures == [peer.address]
            assert await link.next_response() == b"3"
            assert link.auth_failures == [peer.address]

    asyncio.run(main())


def test_messages_are_sent_in_order_on_one_connection() -> None:
    peer = ScriptedPeer()

    async def main() -> None:
        async with open_link(peer) as link:
            for number in range(4):
                link.send(b"%d" % number)
            assert [await link.next_response() for _ in range(4)] == [b"0", b"1", b"2", b"3"]
            assert link.is_idle

    asyncio.run(main())
    # Each request is (connection number, body).
    assert peer.requests == [(1, b"0"), (1, b"1"), (1, b"2"), (1, b"3")]


def test_send_on_open_connection_writes_synchronously() -> None:
    peer = ScriptedPeer()

    async def main() -> None:
        """Open a connection, then check that the next message is written without an ``await``."""
        async with open_link(peer) as link:
            link.send(b"first")
            await link.next_response()
            sent_sizes: list[int] = []
            connection = link.client._connection

            assert connection is not None
            record = lambda request: sent_sizes.append(len(request))  # noqa: E731
            connection.send_request = record  # type: ignore[method-assign]
            link.send(b"second")

            assert len(sent_sizes) == 1

    asyncio.run(main())


@pytest.mark.parametrize(
    "pieces", [[slice(0, 20), slice(20, None)], [slice(0, -1), slice(-1, None)]]
)
def test_response_split_in_head_or_body_is_reassembled(pieces: list[slice]) -> None:

    async def echo_in_pieces(
        _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes
    ) -> None:
        for piece in pieces:
            writer.write(encode_response(body)[piece])
            await asyncio.sleep(0.002)

    async def main() -> None:
        async with open_link(ScriptedPeer(echo_in_pieces)) as link:
            link.send(b"x" * 1000)
            assert await link.next_response() == b"x" * 1000

    asyncio.run(main())


def test_client_reconnects_when_peer_closes_keep_alive_connection() -> None:
    """The peer disconnects once during message 2, and again before message 3."""
    peer = ScriptedPeer(echo, disconnect)

    async def main() -> None:
        """Check that messages 2 and 3 get responses, although the peer disconnects twice."""
        async with open_link(peer) as link:
            link.send(b"1")
            await link.next_response()
            link.send(b"2")
            assert await link.next_response() == b"2"

            peer.close_connections()
            link.send(b"3")
            assert await link.next_response() == b"3"

    asyncio.run(main())

    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (1, b"2"), (2, b"2"), (3, b"3")]


def test_message_is_dropped_after_one_failed_retry() -> None:
    """The peer disconnects on both attempts to send message 2, so the client moves on to 3."""
    peer = ScriptedPeer(echo, disconnect, disconnect)

    async def main() -> None:
        async with open_link(peer) as link:
            link.send(b"1")
            await link.next_response()
            link.send(b"2")
            link.send(b"3")

            assert await link.next_response() == b"3"

    asyncio.run(main())
    assert peer.bodies == [b"1", b"2", b"2", b"3"]


def test_unresponsive_peer_times_out_and_full_queue_drops_oldest() -> None:
    """Message 1 times out. Meanwhile, message 3 replaces message 2 in the queue."""
    peer = ScriptedPeer(exceed_timeout)

    async def main() -> None:
        async with open_link(peer, max_queued=1, timeout_s=SHORT_TIMEOUT_S) as link:
            for number in (b"1", b"2", b"3"):
                link.send(number)
            assert len(link.client._queue) == 1
            assert await link.next_response() == b"3"

    run_on_loop(ManualClockLoop, main())

    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (2, b"3")]


def test_timed_out_message_on_reused_connection_is_not_retried() -> None:
    """One timeout covers all attempts. The next message uses a new connection."""
    peer = ScriptedPeer(echo, exceed_timeout)

    async def main() -> None:
        async with open_link(peer, timeout_s=SHORT_TIMEOUT_S) as link:
            link.send(b"1")
            await link.next_response()
            link.send(b"2")
            await link.wait_idle()
            link.send(b"3")

            assert await link.next_response() == b"3"

    run_on_loop(ManualClockLoop, main())

    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (1, b"2"), (2, b"3")]


def test_message_on_stale_connection_is_retried_on_new_one() -> None:
    """Imitates a firewall that silently drops the packets of an established connection."""
    peer = ScriptedPeer(echo, never_respond)

    async def main() -> None:
        async with open_link(peer, stale_timeout_s=0.001) as link:
            link.send(b"1")
            await link.next_response()
            assert link.reconnect_count == 0

            link.send(b"2")
            assert await link.next_response() == b"2"
            assert link.reconnect_count == 1

    asyncio.run(main())

    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (1, b"2"), (2, b"2")]


@pytest.mark.parametrize("is_busy", [True, False])
def test_reconnect_replaces_idle_or_busy_connection(*, is_busy: bool) -> None:
    peer = ScriptedPeer(echo, never_respond) if is_busy else ScriptedPeer(echo)

    async def main() -> None:
        """Force a reconnect before or during message 2, which must still get its response."""
        async with open_link(peer) as link:
            link.client.reconnect()  # Harmless before the first connection.
            link.send(b"1")
            await link.next_response()
            if not is_busy:
                link.client.reconnect()
            link.send(b"2")
            if is_busy:
                link.client.reconnect()

            assert await link.next_response() == b"2"

    asyncio.run(main())
    # Each request is (connection number, body).
    assert peer.requests[-1] == (2, b"2")


def test_client_connects_again_after_connection_refused() -> None:
    with bind_socket("127.0.0.1", 0) as unused_socket:
        address = unused_socket.getsockname()

    async def main() -> None:
        """Send to a closed port, then start the peer and check that the next message reaches it."""
        link = PeerClientHarness(address)
        link.send(b"lost")
        await link.wait_idle()
        peer = ScriptedPeer()
        peer.address = address
        server = await asyncio.start_server(peer.serve, *address)
        async with server:
            link.send(b"found")
            assert await link.next_response() == b"found"

            link.client.close()
            peer.close_connections()

    asyncio.run(main())


def test_error_response_is_discarded_and_connection_is_reused() -> None:
    peer = ScriptedPeer(respond_with(encode_response(b"{}", b"503 Service Unavailable")))

    async def main() -> None:
        async with open_link(peer) as link:
            link.send(b"1")
            link.send(b"2")
            assert await link.next_response() == b"2"

    asyncio.run(main())
    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (1, b"2")]


@pytest.mark.parametrize(
    "invalid_response",
    [
        pytest.param(b"HTTP/1.1 200 OK\r\n\r\n", id="no length"),
        pytest.param(b"220 mail ready\r\n\r\n", id="not HTTP"),
        pytest.param(
            b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (MAX_PEER_MESSAGE_BYTES + 1),
            id="too large",
        ),
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"x" * MAX_HEADER_BYTES, id="a head without end"),
        pytest.param(encode_response(b"old") + b"x", id="more than a reply"),
    ],
)
def test_invalid_response_closes_connection(invalid_response: bytes) -> None:
    """Leftover bytes would otherwise be read as the response to the next message."""
    peer = ScriptedPeer(respond_with(invalid_response))

    async def main() -> None:
        async with open_link(peer) as link:
            link.send(b"1")
            link.send(b"2")
            assert await link.next_response() == b"2"

    asyncio.run(main())

    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (2, b"2")]


def test_unsolicited_response_is_discarded_and_closes_connection() -> None:
    peer = ScriptedPeer()

    async def main() -> None:
        """Check that an unrequested response is not mistaken for the response to message 2."""
        async with open_link(peer) as link:
            link.send(b"1")
            await link.next_response()
            peer.send_unsolicited(encode_response(b"unasked"))
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while link.client._connection is not None:  # noqa: ASYNC110 - no event to await
                    await asyncio.sleep(0)
            link.send(b"2")

            assert await link.next_response() == b"2"

    asyncio.run(main())
    # Each request is (connection number, body).
    assert peer.requests == [(1, b"1"), (2, b"2")]


def test_discard_pending_drops_queue_and_in_flight_response() -> None:
    peer = ScriptedPeer()

    async def main() -> None:
        async with open_link(peer) as link:
            link.send(b"old")
            link.send(b"in line")
            link.client.discard_pending()
            link.send(b"new")

            assert await link.next_response() == b"new"
            assert link.responses.empty()

    asyncio.run(main())
    # Each request is (connection number, body).
    assert peer.requests == [(1, b"old"), (1, b"new")]


@pytest.mark.parametrize("state", ["connecting", "asking", "idle"])
def test_closed_client_sends_nothing_and_leaks_no_task(state: str) -> None:
    """Injected latency can delay a call to ``send`` until after ``close``. It must do nothing."""
    peer = ScriptedPeer(echo, never_respond)

    async def main() -> None:
        """Close the client, send another message, and check that no task or response remains.

        When closed, the client is "connecting", "idle", or "asking" (waiting for a response).
        """
        async with open_link(peer) as link:
            link.send(b"1")
            if state != "connecting":
                await link.next_response()
            if state == "asking":
                link.send(b"2")
                async with asyncio.timeout(WAIT_TIMEOUT_S):
                    while len(peer.requests) < 2:  # noqa: ASYNC110 - no event to await
                        await asyncio.sleep(0)

            link.client.close()
            link.send(b"late")

            assert link.is_idle

            await asyncio.sleep(0.01)
            assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("link")]
            async with asyncio.timeout(WAIT_TIMEOUT_S):  # the peer sees the end of the connection
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        assert link.responses.empty()

    # The default loop on Windows has an accept task, which gather() would wait for.
    run_on_loop(asyncio.SelectorEventLoop, main())

    assert b"late" not in peer.bodies


class ManualClockLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock moves only when the test sets it."""

    now_s = 0.0

    def time(self) -> float:
        """Return the time that the test has set."""
        return self.now_s


@pytest.mark.parametrize(
    "handshake_s, response_s, expects_response",
    [
        (2 * SHORT_TIMEOUT_S, 0, True),
        (2 * HANDSHAKE_TIMEOUT_S, 0, False),
        (0, 2 * SHORT_TIMEOUT_S, False),
    ],
)
def test_tls_handshake_has_timeout_separate_from_request_timeout(
    handshake_s: float, response_s: float, *, expects_response: bool
) -> None:
    """With only the short request timeout, a busy triad would restart handshakes forever.

    The peer advances a fake clock by ``handshake_s`` during the handshake, and by ``response_s``
    before responding. Only the handshake may exceed the request timeout, up to its own limit.
    """
    loop = ManualClockLoop()
    authority = trustme.CA()
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.configure_trust(client_context)
    authority.issue_cert("127.0.0.1").configure_cert(server_context)

    def delay_handshake(*_hello: object) -> None:
        loop.now_s += handshake_s

    async def delay_response(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes
    ) -> None:
        loop.now_s += response_s
        # Let any timeout that is now due fire first.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        await echo(reader, writer, body)
        writer.transport.abort()

    async def main() -> None:
        """Send one message to a slow TLS peer, and check whether it responds before the timeout."""
        server_context.sni_callback = delay_handshake  # Called during the handshake.
        peer = ScriptedPeer(delay_response)
        async with await asyncio.start_server(
            peer.serve, "127.0.0.1", 0, ssl=server_context
        ) as server:
            link = PeerClientHarness(
                server.sockets[0].getsockname(), timeout_s=SHORT_TIMEOUT_S, tls=client_context
            )
            link.send(b"1")
            await link.wait_idle()
            link.client.close()
        assert link.responses.qsize() == expects_response  # One response if True, else none.

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(main())
