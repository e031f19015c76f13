"""Test the messages between nodes over real sockets, with a scripted peer (T9)."""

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

LIMIT_S = 45.0
SHORT_S = 0.3

Answering = Callable[[asyncio.StreamReader, asyncio.StreamWriter, bytes], Awaitable[None]]


def reply(body: bytes, status: bytes = b"200 OK") -> bytes:
    """Encode a reply as a node does."""
    return b"HTTP/1.1 %b\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body)


class Peer:
    """Answer each request with the next of ``acts``, or with a default body when none is left.

    Records each request and the connection it came on.
    """

    def __init__(self, *acts: Answering) -> None:
        self.acts = deque(acts)
        self.asked: list[tuple[int, bytes]] = []
        self.connections = 0
        self.address: tuple[str, int] = ("127.0.0.1", 0)
        self._writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it ends."""
        self.connections += 1
        number = self.connections
        self._writers.append(writer)
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                body = await reader.readexactly(
                    int(head.split(b"content-length: ")[1].split(b"\r\n")[0])
                )
                self.asked.append((number, body))
                await (self.acts.popleft() if self.acts else echo)(reader, writer, body)
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    def hang_up(self) -> None:
        """Close all connections from the peer's side."""
        for writer in self._writers:
            writer.close()

    def say(self, data: bytes) -> None:
        """Send unsolicited bytes."""
        self._writers[-1].write(data)

    @property
    def bodies(self) -> list[bytes]:
        """Return the bodies of the requests received."""
        return [body for _, body in self.asked]


async def echo(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes) -> None:
    """Reply with the body of the request."""
    writer.write(reply(body))


async def hang_up(
    _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _body: bytes
) -> None:
    """Close the connection instead of replying."""
    writer.close()


async def be_silent(
    reader: asyncio.StreamReader, _writer: asyncio.StreamWriter, _body: bytes
) -> None:
    """Do not reply until the other side closes."""
    await reader.read()


def saying(data: bytes) -> Answering:
    """Build an act that sends these bytes."""

    async def act(
        _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, _body: bytes
    ) -> None:
        writer.write(data)

    return act


class Linked:
    """A link and the replies it received."""

    def __init__(
        self,
        address: tuple[str, int],
        *,
        limit: int = 5,
        timeout_s: float = LIMIT_S,
        doubt_s: float | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.renewed = 0
        self.replies: asyncio.Queue[bytes] = asyncio.Queue()
        self.link = PeerClient(
            address,
            "heartbeat",
            resolver=PeerResolver(address[0]),
            max_queued=limit,
            timeout_s=timeout_s,
            on_response=self._deliver,
            on_auth_failure=lambda _reason: self.forbidden.append(address),
            stale_timeout_s=doubt_s,
            on_reconnected=self._count_renewal,
            tls=tls,
        )
        self.forbidden: list[tuple[str, int]] = []
        self.send = self.link.send

    def _count_renewal(self) -> None:
        self.renewed += 1

    def _deliver(self, kind: str, body: bytes) -> None:
        assert kind == "heartbeat"
        self.replies.put_nowait(body)

    async def next(self) -> bytes:
        """Return the next reply."""
        async with asyncio.timeout(LIMIT_S):
            return await self.replies.get()

    async def idle(self) -> None:
        """Wait until no message is in flight."""
        async with asyncio.timeout(LIMIT_S):
            while not self.link.is_idle:  # noqa: ASYNC110 - no event to await
                await asyncio.sleep(0)


@asynccontextmanager
async def linked(
    peer: Peer, *, limit: int = 5, timeout_s: float = LIMIT_S, doubt_s: float | None = None
) -> AsyncIterator[Linked]:
    """Open a link to a listening peer."""
    server = await asyncio.start_server(peer.serve, *peer.address)
    peer.address = server.sockets[0].getsockname()
    async with server:
        link = Linked(peer.address, limit=limit, timeout_s=timeout_s, doubt_s=doubt_s)
        try:
            yield link
        finally:
            link.link.close()
            peer.hang_up()
            await asyncio.sleep(0)


def test_another_secret_is_reported_once() -> None:
    """Else it looks like a broken network."""
    peer = Peer(saying(reply(b"{}", b"503 Stopping")), *[saying(reply(b"{}", b"403 No"))] * 2)

    async def main() -> None:
        async with linked(peer) as link:
            for number in range(4):
                link.send(b"%d" % number)
                if number == 1:
                    await link.idle()
                    assert link.forbidden == [peer.address]
            assert await link.next() == b"3"
            assert link.forbidden == [peer.address]

    asyncio.run(main())


def test_messages_are_sent_in_sequence_on_one_connection() -> None:
    """T9: messages are sent in order, each after the reply to the previous one."""
    peer = Peer()

    async def main() -> None:
        async with linked(peer) as link:
            for number in range(4):
                link.send(b"%d" % number)
            assert [await link.next() for _ in range(4)] == [b"0", b"1", b"2", b"3"]
            assert link.link.is_idle

    asyncio.run(main())
    assert peer.asked == [(1, b"0"), (1, b"1"), (1, b"2"), (1, b"3")]


def test_a_message_is_sent_at_once() -> None:
    """On an open connection, a message is written within the same turn of the loop."""
    peer = Peer()

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"first")
            await link.next()
            sent: list[int] = []
            connection = link.link._connection
            assert connection is not None
            record = lambda request: sent.append(len(request))  # noqa: E731
            connection.send_request = record  # type: ignore[method-assign]
            link.send(b"second")
            assert len(sent) == 1

    asyncio.run(main())


@pytest.mark.parametrize(
    "pieces", [[slice(0, 20), slice(20, None)], [slice(0, -1), slice(-1, None)]]
)
def test_a_reply_may_arrive_in_pieces(pieces: list[slice]) -> None:
    """TCP may split a reply within its head or its body."""

    async def drip(
        _reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes
    ) -> None:
        for piece in pieces:
            writer.write(reply(body)[piece])
            await asyncio.sleep(0.002)

    async def main() -> None:
        async with linked(Peer(drip)) as link:
            link.send(b"x" * 1000)
            assert await link.next() == b"x" * 1000

    asyncio.run(main())


def test_a_link_survives_the_restart_of_its_peer() -> None:
    """T9: a dead keep-alive connection costs only a new connection.

    This holds whether it died before the message or during it.
    """
    peer = Peer(echo, hang_up)

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            await link.next()
            link.send(b"2")
            assert await link.next() == b"2"
            peer.hang_up()
            link.send(b"3")
            assert await link.next() == b"3"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (1, b"2"), (2, b"2"), (3, b"3")]


def test_a_message_is_retried_a_limited_number_of_times() -> None:
    """T9: a peer that closes a new connection is unreachable; the next message is still sent."""
    peer = Peer(echo, hang_up, hang_up)

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            await link.next()
            link.send(b"2")
            link.send(b"3")
            assert await link.next() == b"3"

    asyncio.run(main())
    assert peer.bodies == [b"1", b"2", b"2", b"3"]


def test_a_silent_peer_is_abandoned_and_the_newest_heartbeat_is_sent() -> None:
    """A frozen peer accepts connections and never replies.

    The queue of waiting messages is bounded and drops the oldest first.
    """
    peer = Peer(be_silent)

    async def main() -> None:
        async with linked(peer, limit=1, timeout_s=SHORT_S) as link:
            for number in (b"1", b"2", b"3"):
                link.send(number)
            assert link.link.queue_size == 1
            assert await link.next() == b"3"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (2, b"3")]


def test_a_silent_peer_on_a_reused_connection_gets_the_message_once() -> None:
    """One timeout bounds an exchange, whatever number of connections it uses.

    A message without a reply in time is abandoned and its connection closed.
    """
    peer = Peer(echo, be_silent)

    async def main() -> None:
        async with linked(peer, timeout_s=SHORT_S) as link:
            link.send(b"1")
            await link.next()
            link.send(b"2")
            await link.idle()
            link.send(b"3")
            assert await link.next() == b"3"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (1, b"2"), (2, b"3")]


def test_a_message_on_a_dead_connection_is_repeated_on_a_new_one() -> None:
    """A firewall forgot the connection, and drops what belongs to it."""
    peer = Peer(echo, be_silent)

    async def main() -> None:
        async with linked(peer, doubt_s=0.001) as link:
            link.send(b"1")
            await link.next()
            assert link.renewed == 0
            link.send(b"2")
            assert await link.next() == b"2"
            assert link.renewed == 1

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (1, b"2"), (2, b"2")]


@pytest.mark.parametrize("is_busy", [True, False])
def test_an_older_connection_can_be_renewed(*, is_busy: bool) -> None:
    """The same: another link to this peer has found its connection dead."""
    peer = Peer(echo, *[be_silent] * is_busy)

    async def main() -> None:
        async with linked(peer) as link:
            link.link.reconnect()
            link.send(b"1")
            await link.next()
            if not is_busy:
                link.link.reconnect()
            link.send(b"2")
            if is_busy:
                link.link.reconnect()
            assert await link.next() == b"2"

    asyncio.run(main())
    assert peer.asked[-1] == (2, b"2")


def test_a_link_survives_a_peer_that_is_down() -> None:
    """T9: a refused connection is no error; the next message connects again."""
    with bind_socket("127.0.0.1", 0) as spare:
        address = spare.getsockname()

    async def main() -> None:
        link = Linked(address)
        link.send(b"lost")
        await link.idle()
        peer = Peer()
        peer.address = address
        server = await asyncio.start_server(peer.serve, *address)
        async with server:
            link.send(b"found")
            assert await link.next() == b"found"
            link.link.close()
            peer.hang_up()

    asyncio.run(main())


def test_a_refused_message_has_no_reply_and_keeps_the_connection() -> None:
    """T9: a reply with a status other than 200 is discarded."""
    peer = Peer(saying(reply(b"{}", b"503 Service Unavailable")))

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            link.send(b"2")
            assert await link.next() == b"2"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (1, b"2")]


@pytest.mark.parametrize(
    "said",
    [
        pytest.param(b"HTTP/1.1 200 OK\r\n\r\n", id="no length"),
        pytest.param(b"220 mail ready\r\n\r\n", id="not HTTP"),
        pytest.param(
            b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (MAX_PEER_MESSAGE_BYTES + 1),
            id="too large",
        ),
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"x" * MAX_HEADER_BYTES, id="a head without end"),
        pytest.param(reply(b"old") + b"x", id="more than a reply"),
    ],
)
def test_an_invalid_reply_closes_the_connection(said: bytes) -> None:
    """It would be read as the reply to the next message."""
    peer = Peer(saying(said))

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            link.send(b"2")
            assert await link.next() == b"2"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (2, b"2")]


def test_an_unsolicited_reply_is_ignored() -> None:
    """The same, between two messages."""
    peer = Peer()

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            await link.next()
            peer.say(reply(b"unasked"))
            async with asyncio.timeout(LIMIT_S):
                while link.link._connection is not None:  # noqa: ASYNC110 - no event to await
                    await asyncio.sleep(0)
            link.send(b"2")
            assert await link.next() == b"2"

    asyncio.run(main())
    assert peer.asked == [(1, b"1"), (2, b"2")]


def test_messages_from_before_a_reset_get_no_reply() -> None:
    """``forget`` drops the replies to messages in flight and in the queue; the connection stays."""
    peer = Peer()

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"old")
            link.send(b"in line")
            link.link.discard_pending()
            link.send(b"new")
            assert await link.next() == b"new"
            assert link.replies.empty()

    asyncio.run(main())
    assert peer.asked == [(1, b"old"), (1, b"new")]


@pytest.mark.parametrize("when", ["connecting", "asking", "idle"])
def test_a_closed_link_sends_nothing(when: str) -> None:
    """The connection is closed, and a message delayed by ``slow`` opens none."""
    peer = Peer(echo, be_silent)

    async def main() -> None:
        async with linked(peer) as link:
            link.send(b"1")
            if when != "connecting":
                await link.next()
            if when == "asking":
                link.send(b"2")
                async with asyncio.timeout(LIMIT_S):
                    while len(peer.asked) < 2:  # noqa: ASYNC110 - no event to await
                        await asyncio.sleep(0)
            link.link.close()
            link.send(b"late")
            assert link.link.is_idle
            await asyncio.sleep(0.01)
            assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("link")]
            async with asyncio.timeout(LIMIT_S):  # the peer sees the end of the connection
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        assert link.replies.empty()

    run_on_loop(asyncio.SelectorEventLoop, main())  # that of Windows has a task for accepting
    assert b"late" not in peer.bodies


class ManualClockLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock moves only when the test sets it."""

    now_s = 0.0

    def time(self) -> float:
        """Return the time that the test has set."""
        return self.now_s


@pytest.mark.parametrize(
    "handshake_s, reply_s, is_answered",
    [(2 * SHORT_S, 0, True), (2 * HANDSHAKE_TIMEOUT_S, 0, False), (0, 2 * SHORT_S, False)],
)
def test_a_tls_handshake_has_a_time_limit_of_its_own(
    handshake_s: float, reply_s: float, *, is_answered: bool
) -> None:
    """Under the limit of an exchange, a busy triad started its handshakes again for ever."""
    loop, authority = ManualClockLoop(), trustme.CA()
    ours, theirs = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.configure_trust(ours)
    authority.issue_cert("127.0.0.1").configure_cert(theirs)

    def delay_handshake(*_hello: object) -> None:
        loop.now_s += handshake_s

    async def delay_reply(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, body: bytes
    ) -> None:
        loop.now_s += reply_s
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        await echo(reader, writer, body)
        writer.transport.abort()

    async def run() -> None:
        theirs.sni_callback = delay_handshake
        peer = Peer(delay_reply)
        async with await asyncio.start_server(peer.serve, "127.0.0.1", 0, ssl=theirs) as server:
            link = Linked(server.sockets[0].getsockname(), timeout_s=SHORT_S, tls=ours)
            link.send(b"1")
            await link.idle()
            link.link.close()
        assert link.replies.qsize() == is_answered

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(run())
