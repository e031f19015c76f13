"""The HTTP server of a node: rules of RFC 9110 and 9112, and an orderly end."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest

from fakeserver.http import messages, server
from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES, NodeRequestAuthorizer
from fakeserver.http.ports import bind_socket
from fakeserver.http.server import HttpConnection, HttpServer, Respond
from fakeserver.model import peer_messages
from fakeserver.model.events import Answer
from palclient.platforms import CONNECTION_REFUSED_DELAY_S
from palserver.model.requests import ClientCall, Request, Status, Usage
from palserver.wire import codec

LIMIT_S = 10.0
BODY = b'{"ids":[]}'
ANSWER = Answer(token=0, status=200, body={"done": True})


class Endpoint:
    """Answers every request except ``GET /v1/usage``, which waits in ``held``."""

    def __init__(self) -> None:
        self.asked: list[Request] = []
        self.held: list[Respond] = []
        self.is_waiting = asyncio.Event()
        self.gone = 0
        self.node_info: Callable[[], dict[str, object]] = lambda: {"role": "primary"}

    def submit(self, call: ClientCall, respond: Respond) -> Callable[[], None]:
        """See ``server.Endpoint``."""
        self.asked.append(call.request)
        if isinstance(call.request, Usage):
            self.held.append(respond)
            self.is_waiting.set()
        else:
            respond(ANSWER)
        return self._leave

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """See ``server.Endpoint``."""
        raise AssertionError(message)

    def _leave(self) -> None:
        self.gone += 1


class Client:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    def send(self, head: str, body: bytes = b"") -> None:
        """Send a request. Bars in ``head`` separate its lines."""
        self.writer.write(head.replace("|", "\r\n").encode() + b"\r\n\r\n" + body)

    async def head(self) -> tuple[int, dict[str, str]]:
        """Return status and headers of the next reply."""
        first, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        return int(first.split()[1]), dict(line.lower().split(": ", 1) for line in lines)

    async def reply(self) -> tuple[int, dict[str, str], dict[str, object]]:
        """Return status, headers and body of the next reply."""
        status, headers = await self.head()
        body = await self._reader.readexactly(int(headers["content-length"]))
        return status, headers, json.loads(body)

    async def end(self) -> bytes:
        """Return the data up to the end of the connection."""
        return await self._reader.read()


Connect = Callable[[], Coroutine[Any, Any, Client]]


@asynccontextmanager
async def served(endpoint: Endpoint) -> AsyncIterator[tuple[HttpServer, Connect]]:
    """Run a server on a free port. Yield it with a function that connects to it."""
    server, clients = HttpServer(endpoint), list[Client]()
    await server.open(bind_socket("127.0.0.1", 0))

    async def connect() -> Client:
        clients.append(Client(*await asyncio.open_connection(*server.address)))
        return clients[-1]

    async with asyncio.timeout(LIMIT_S):
        try:
            yield server, connect
        finally:
            for client in clients:
                client.writer.close()
            await server.close()
            await asyncio.sleep(0)


def test_a_client_that_expects_100_continue_gets_it() -> None:
    """RFC 9110, 10.1.1: otherwise curl waits a second."""

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (_, connect):
            client = await connect()
            head = f"POST /v1/returns HTTP/1.1|host: [::1]|content-length: {len(BODY)}"
            client.send(f"{head}|expect: 100-continue")
            assert await client.head() == (100, {})
            assert endpoint.asked == []
            client.writer.write(BODY)
            assert (await client.reply())[::2] == (200, ANSWER.body)
            client.send("GET /v1/status HTTP/1.1|host: [::1]")
            assert (await client.reply())[0] == 200

    asyncio.run(main())


def test_a_body_that_would_be_too_large_is_refused_before_it_is_sent() -> None:
    """RFC 9110, 10.1.1: the client may still send the body, so the connection is closed."""

    async def main() -> None:
        async with served(Endpoint()) as (_, connect):
            client = await connect()
            client.send(
                "POST /v1/returns HTTP/1.1|host: [::1]|content-length: 70000|expect: 100-continue"
            )
            status, headers, problem = await client.reply()
            assert status == 413
            assert headers["connection"] == "close"
            assert problem["role"] == "primary"
            assert await client.end() == b""

    asyncio.run(main())


def test_an_endless_body_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limits: data above the limit is read and dropped, up to a second limit."""
    monkeypatch.setattr(messages, "MAX_DISCARD_BYTES", 100_000)
    chunk = b"10000\r\n" + b" " * 0x10000 + b"\r\n"

    async def main() -> None:
        async with served(Endpoint()) as (_, connect):
            client = await connect()
            client.send(
                "POST /v1/returns HTTP/1.1|host: [::1]|transfer-encoding: chunked", chunk * 3
            )
            status, headers, _ = await client.reply()
            assert status == 413
            assert headers["connection"] == "close"

    asyncio.run(main())


@pytest.mark.parametrize(
    "head", ["GET /v1/status HTTP/1.1|host: [::1]|connection: close", "GET /v1/status HTTP/1.0"]
)
def test_the_last_reply_of_a_connection_says_so(head: str) -> None:
    """RFC 9112, 9.6."""

    async def main() -> None:
        async with served(Endpoint()) as (_, connect):
            client = await connect()
            client.send(head)
            status, headers, _ = await client.reply()
            assert status == 200
            assert headers["connection"] == "close"
            assert await client.end() == b""

    asyncio.run(main())


def test_a_path_is_read_without_its_query_and_its_escapes() -> None:
    """RFC 3986: some clients escape more characters than necessary."""

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (_, connect):
            client = await connect()
            client.send("GET /v1/stat%75s?x=1 HTTP/1.1|host: [::1]")
            assert (await client.reply())[0] == 200
            assert endpoint.asked == [Status()]

    asyncio.run(main())


@pytest.mark.parametrize("field", ["", "|te: trailers"])
def test_a_closing_server_answers_pending_requests(field: str) -> None:
    """E6: an orderly stop. Idle connections are closed, and new ones are refused."""

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (server, connect):
            waiting, idle = await connect(), await connect()
            waiting.send(f"GET /v1/usage HTTP/1.1|host: [::1]{field}")
            idle.send("GET /v1/status HTTP/1.1|host: [::1]")
            assert (await idle.reply())[0] == 200
            await endpoint.is_waiting.wait()
            closing = asyncio.create_task(server.close())
            assert await idle.end() == b""
            late = asyncio.create_task(connect())
            # Windows reports the refusal later than a closing server waits for its answers.
            await asyncio.wait([late], timeout=0.05 if CONNECTION_REFUSED_DELAY_S else None)
            assert not closing.done()
            endpoint.held[0](ANSWER)
            status, headers, body = await waiting.reply()
            assert status == 200
            assert headers["connection"] == "close"
            assert body == ANSWER.body
            assert await waiting.end() == b""
            await closing
            assert server.connections == {}
            assert endpoint.gone == 0
            with pytest.raises(ConnectionRefusedError):
                await late

    asyncio.run(main())


def test_a_closing_server_waits_for_a_limited_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limits: a request without an answer, or a client that does not read, cannot delay the end."""
    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", 0.01)

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (server, connect):
            client = await connect()
            client.send("GET /v1/usage HTTP/1.1|host: [::1]")
            await endpoint.is_waiting.wait()
            await server.close()
            assert await client.end() == b""
            assert server.connections == {}
            assert endpoint.gone == 1

    asyncio.run(main())


def test_a_refusal_does_not_need_the_node() -> None:
    """The node may halt on the request for its node_info. The refusal is sent anyway."""

    def halted() -> dict[str, object]:
        raise codec.Refused("It halts.")

    async def main() -> None:
        endpoint = Endpoint()
        endpoint.node_info = halted
        async with served(endpoint) as (_, connect):
            client = await connect()
            client.send("GET /moon HTTP/1.1|host: [::1]")
            status, _, problem = await client.reply()
            assert status == 404
            assert "'/moon'" in str(problem["detail"])

    asyncio.run(main())


def test_whoever_leaves_is_missed_also_after_a_last_word() -> None:
    """RFC 9112, 9.6: what follows the last request is dropped, and never holds up the end."""

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (server, connect):
            client = await connect()
            client.send("GET /v1/usage HTTP/1.1|host: [::1]|connection: close")
            await endpoint.is_waiting.wait()
            (connection,) = server.connections
            connection.data_received(b"\r\n")
            client.writer.close()
            while server.connections:  # noqa: ASYNC110 - the kernel reports the end
                await asyncio.sleep(0)
            assert endpoint.gone == 1

    asyncio.run(main())


@pytest.mark.parametrize("expected_s, is_closed", [(3600.0, False), (0.0, True)])
def test_a_new_connection_makes_no_room_while_its_request_is_expected(
    monkeypatch: pytest.MonkeyPatch, *, expected_s: float, is_closed: bool
) -> None:
    """Else a client whose request is on its way would see a reset connection."""
    monkeypatch.setattr(server, "FIRST_REQUEST_GRACE_S", expected_s)

    async def main() -> None:
        async with served(Endpoint()) as (http, connect):
            await connect()
            while not http.connections:  # noqa: ASYNC110 - the kernel reports the connection
                await asyncio.sleep(0)
            assert http._close_longest_idle() is is_closed

    asyncio.run(main())


def test_the_longest_unused_connection_makes_room_but_not_that_of_a_node() -> None:
    """A master that loses the connections of its followers could lose its mastership."""

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (server, connect):
            node, busy, first, second = [await connect() for _ in range(4)]
            busy.send("GET /v1/usage HTTP/1.1|host: [::1]")
            await endpoint.is_waiting.wait()
            node.send("GET /v1/peer/heartbeat HTTP/1.1|host: [::1]")
            assert (await node.reply())[0] == 405
            for client in (second, first):
                client.send("GET /v1/status HTTP/1.1|host: [::1]")
                assert (await client.reply())[0] == 200
            assert server._close_longest_idle()
            assert await second.end() == b""
            assert server._close_longest_idle()
            assert await first.end() == b""
            assert not server._close_longest_idle()
            endpoint.held[0](ANSWER)
            assert (await busy.reply())[0] == 200

    asyncio.run(main())


def test_requests_of_many_clients_are_read_in_several_turns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A thousand requests at once must not delay the heartbeats of a master."""
    request = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"
    monkeypatch.setattr(server, "READ_BUDGET_BYTES", 5 * len(request))

    async def main() -> None:
        async with served(endpoint := Endpoint()) as (http, connect):
            clients = [await connect() for _ in range(20)]
            while len(http.connections) < len(clients):  # noqa: ASYNC110 - the kernel reports them
                await asyncio.sleep(0)
            for connection in tuple(http.connections):
                # As if all had arrived in one turn.
                connection.data_received(request)
            asked = [len(endpoint.asked)]
            while asked[-1] < len(clients):
                await asyncio.sleep(0)
                asked.append(len(endpoint.asked))
            assert asked == [5, 10, 15, 20]
            assert [(await client.reply())[0] for client in clients] == [200] * len(clients)

    asyncio.run(main())


def test_only_peers_may_send_whole_tables() -> None:
    """The size is limited before the body is read, so a stranger fills no memory."""
    own = HttpServer(Endpoint(), NodeRequestAuthorizer(secret="of the triad"))  # noqa: S106 - of this test
    path = "/v1/peer/append"
    assert own.body_limit_bytes(path, ()) == codec.MAX_REQUEST_BYTES
    assert own.body_limit_bytes(path, ((b"triad-secret", b"guess"),)) == codec.MAX_REQUEST_BYTES
    peers = ((b"triad-secret", b"of the triad"),)
    assert own.body_limit_bytes(path, peers) == MAX_PEER_MESSAGE_BYTES
    assert own.body_limit_bytes("/v1/returns", peers) == codec.MAX_REQUEST_BYTES
    exchange = messages.H11Exchange(own.body_limit_bytes)
    exchange.feed(b"POST /v1/peer/append HTTP/1.1\r\nHost: a\r\nContent-Length: 9000000\r\n\r\n")
    for _ in range(80):
        exchange.feed(b"x" * 100_000)
    assert len(exchange._body) <= codec.MAX_REQUEST_BYTES + 100_000


def test_only_the_hosts_in_a_certificate_say_who_a_peer_is() -> None:
    """``ssl`` returns a directory name as nested tuples, beside the names of hosts."""
    directory = ("DirName", ((("commonName", "licenses"),),))
    hosts = (("DNS", "lic2.corp.example"), ("IP Address", "10.77.0.2"))
    names = (directory, ("email", "lic1.corp.example"), *hosts)

    async def main() -> None:
        connection = HttpConnection(HttpServer(Endpoint()))
        connection.connection_made(asyncio.Transport({"peercert": {"subjectAltName": names}}))
        for host, is_peer in (("lic1.corp.example", False), ("lic2.corp.example", True)):
            assert (
                NodeRequestAuthorizer(peers={host}).is_peer((), connection._cert_names) is is_peer
            )

    asyncio.run(main())
