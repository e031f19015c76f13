"""A node's HTTP server: RFC 9110 and 9112 compliance, limits and graceful shutdown."""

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

TIMEOUT_S = 10.0
BODY = b'{"ids":[]}'
OK_RESPONSE = Answer(token=0, status=200, body={"done": True})


class StubEndpoint:
    """Responds immediately, except to ``GET /v1/usage``, which the test must complete."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.pending_responders: list[Respond] = []
        self.request_pending = asyncio.Event()
        self.cancel_count = 0
        self.node_info: Callable[[], dict[str, object]] = lambda: {"role": "primary"}

    def submit(self, call: ClientCall, respond: Respond) -> Callable[[], None]:
        """Leave a usage request pending, and respond to any other. Return a cancel function."""
        self.requests.append(call.request)
        if isinstance(call.request, Usage):
            self.pending_responders.append(respond)
            self.request_pending.set()
        else:
            respond(OK_RESPONSE)
        return self._cancel

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Fail, because no test expects a message from another node."""
        raise AssertionError(message)

    def _cancel(self) -> None:
        self.cancel_count += 1


class RawHttpClient:
    """A client connection that sends requests byte for byte as written."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    def send(self, head: str, body: bytes = b"") -> None:
        """Send a request, with ``|`` standing for CRLF in ``head``."""
        self.writer.write(head.replace("|", "\r\n").encode() + b"\r\n\r\n" + body)

    async def read_head(self) -> tuple[int, dict[str, str]]:
        """Return the status and headers of the next response."""
        status_line, *lines = (
            (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        )
        return int(status_line.split()[1]), dict(line.lower().split(": ", 1) for line in lines)

    async def read_response(self) -> tuple[int, dict[str, str], dict[str, object]]:
        """Return the status, headers and JSON body of the next response."""
        status, headers = await self.read_head()
        body = await self._reader.readexactly(int(headers["content-length"]))
        return status, headers, json.loads(body)

    async def read_status(self) -> int:
        """Consume the next response, and return its status code."""
        status, _, _ = await self.read_response()
        return status

    async def read_until_eof(self) -> bytes:
        """Return the remaining data, once the server has closed the connection."""
        return await self._reader.read()


Connect = Callable[[], Coroutine[Any, Any, RawHttpClient]]


@asynccontextmanager
async def running_server(endpoint: StubEndpoint) -> AsyncIterator[tuple[HttpServer, Connect]]:
    """Run a server on a free port. Yield it with a function that connects to it."""
    server = HttpServer(endpoint)
    clients = list[RawHttpClient]()
    await server.open(bind_socket("127.0.0.1", 0))

    async def connect() -> RawHttpClient:
        clients.append(RawHttpClient(*await asyncio.open_connection(*server.address)))
        return clients[-1]

    async with asyncio.timeout(TIMEOUT_S):
        try:
            yield server, connect
        finally:
            for client in clients:
                client.writer.close()
            await server.close()
            await asyncio.sleep(0)


def test_expect_100_continue_gets_interim_response() -> None:
    """Otherwise curl waits a second before sending the body (RFC 9110, 10.1.1)."""

    async def send_body_after_interim_response() -> None:
        async with running_server(endpoint := StubEndpoint()) as (_, connect):
            client = await connect()
            head = f"POST /v1/returns HTTP/1.1|host: [::1]|content-length: {len(BODY)}"
            client.send(f"{head}|expect: 100-continue")
            assert await client.read_head() == (100, {})
            assert endpoint.requests == []

            client.writer.write(BODY)
            status, _, body = await client.read_response()
            assert status == 200
            assert body == OK_RESPONSE.body

            # The connection remains usable.
            client.send("GET /v1/status HTTP/1.1|host: [::1]")
            assert await client.read_status() == 200

    asyncio.run(send_body_after_interim_response())


def test_oversized_body_is_rejected_before_it_is_sent() -> None:
    """RFC 9110, 10.1.1: the client may still send the body, so the connection is closed."""

    async def announce_oversized_body() -> None:
        """Send only the headers, and expect a 413 that names the node, followed by EOF."""
        async with running_server(StubEndpoint()) as (_, connect):
            client = await connect()
            client.send(
                "POST /v1/returns HTTP/1.1|host: [::1]|content-length: 70000|expect: 100-continue"
            )
            status, headers, problem = await client.read_response()
            assert status == 413
            assert headers["connection"] == "close"
            assert problem["role"] == "primary"
            assert await client.read_until_eof() == b""

    asyncio.run(announce_oversized_body())


def test_body_beyond_discard_limit_closes_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """An oversized body is drained to keep the connection usable, but only up to a limit."""
    monkeypatch.setattr(messages, "MAX_DISCARD_BYTES", 100_000)
    chunk = b"10000\r\n" + b" " * 0x10000 + b"\r\n"

    async def send_oversized_chunked_body() -> None:
        async with running_server(StubEndpoint()) as (_, connect):
            client = await connect()
            client.send(
                "POST /v1/returns HTTP/1.1|host: [::1]|transfer-encoding: chunked", chunk * 3
            )
            status, headers, _ = await client.read_response()
            assert status == 413
            assert headers["connection"] == "close"

    asyncio.run(send_oversized_chunked_body())


@pytest.mark.parametrize(
    "head", ["GET /v1/status HTTP/1.1|host: [::1]|connection: close", "GET /v1/status HTTP/1.0"]
)
def test_non_persistent_request_gets_connection_close(head: str) -> None:

    async def expect_close_after_response() -> None:
        async with running_server(StubEndpoint()) as (_, connect):
            client = await connect()
            client.send(head)
            status, headers, _ = await client.read_response()
            assert status == 200
            assert headers["connection"] == "close"
            assert await client.read_until_eof() == b""

    asyncio.run(expect_close_after_response())


def test_routing_decodes_path_and_ignores_query() -> None:
    """RFC 3986: some clients escape more characters than necessary."""

    async def request_percent_encoded_path() -> None:
        async with running_server(endpoint := StubEndpoint()) as (_, connect):
            client = await connect()
            client.send("GET /v1/stat%75s?x=1 HTTP/1.1|host: [::1]")
            assert await client.read_status() == 200
            assert endpoint.requests == [Status()]

    asyncio.run(request_percent_encoded_path())


@pytest.mark.parametrize("extra_header", ["", "|te: trailers"])
def test_graceful_shutdown_completes_pending_requests(extra_header: str) -> None:
    """Shutdown waits for a pending request, but closes idle connections and refuses new ones.

    ``extra_header`` selects the fast-path parser or h11.
    """

    async def shut_down_with_busy_and_idle_clients() -> None:
        async with running_server(endpoint := StubEndpoint()) as (server, connect):
            busy_client = await connect()
            idle_client = await connect()
            # The stub leaves usage requests pending.
            busy_client.send(f"GET /v1/usage HTTP/1.1|host: [::1]{extra_header}")
            idle_client.send("GET /v1/status HTTP/1.1|host: [::1]")
            assert await idle_client.read_status() == 200
            await endpoint.request_pending.wait()

            # The idle client is disconnected immediately, but the shutdown waits for the busy one.
            close_task = asyncio.create_task(server.close())
            assert await idle_client.read_until_eof() == b""
            late_connect = asyncio.create_task(connect())
            # Windows takes longer than the shutdown timeout to report a refused connection.
            await asyncio.wait([late_connect], timeout=0.05 if CONNECTION_REFUSED_DELAY_S else None)
            assert not close_task.done()

            # Once the pending request has its response, the shutdown completes.
            endpoint.pending_responders[0](OK_RESPONSE)
            status, headers, body = await busy_client.read_response()
            assert status == 200
            assert headers["connection"] == "close"
            assert body == OK_RESPONSE.body
            assert await busy_client.read_until_eof() == b""
            await close_task
            assert server.connections == {}
            assert endpoint.cancel_count == 0
            with pytest.raises(ConnectionRefusedError):
                await late_connect

    asyncio.run(shut_down_with_busy_and_idle_clients())


def test_shutdown_cancels_pending_request_after_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "SHUTDOWN_TIMEOUT_S", 0.01)

    async def close_server_with_pending_request() -> None:
        async with running_server(endpoint := StubEndpoint()) as (server, connect):
            client = await connect()
            # The stub leaves usage requests pending.
            client.send("GET /v1/usage HTTP/1.1|host: [::1]")
            await endpoint.request_pending.wait()
            await server.close()
            assert await client.read_until_eof() == b""
            assert server.connections == {}
            assert endpoint.cancel_count == 1

    asyncio.run(close_server_with_pending_request())


def test_error_response_is_sent_even_if_node_info_fails() -> None:
    """Error bodies normally include ``node_info()``, which raises if the node is halting."""

    def failing_node_info() -> dict[str, object]:
        raise codec.Refused("It halts.")

    async def request_unknown_path() -> None:
        endpoint = StubEndpoint()
        endpoint.node_info = failing_node_info
        async with running_server(endpoint) as (_, connect):
            client = await connect()
            client.send("GET /moon HTTP/1.1|host: [::1]")
            status, _, problem = await client.read_response()
            assert status == 404
            assert "'/moon'" in str(problem["detail"])

    asyncio.run(request_unknown_path())


def test_disconnect_cancels_request_despite_trailing_data() -> None:
    """Data after a "Connection: close" request is discarded, so that EOF is still detected."""

    async def disconnect_after_trailing_data() -> None:
        """Disconnect while a request is pending, and check that the server cancels it."""
        async with running_server(endpoint := StubEndpoint()) as (server, connect):
            client = await connect()
            # The stub leaves usage requests pending.
            client.send("GET /v1/usage HTTP/1.1|host: [::1]|connection: close")
            await endpoint.request_pending.wait()
            (connection,) = server.connections
            connection.data_received(b"\r\n")
            client.writer.close()
            while server.connections:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0)
            assert endpoint.cancel_count == 1

    asyncio.run(disconnect_after_trailing_data())


@pytest.mark.parametrize("grace_s, is_closed", [(3600.0, False), (0.0, True)])
def test_new_connection_is_not_evicted_during_grace_period(
    monkeypatch: pytest.MonkeyPatch, *, grace_s: float, is_closed: bool
) -> None:
    """Otherwise a client whose first request is in transit would see a connection reset."""
    monkeypatch.setattr(server, "FIRST_REQUEST_GRACE_S", grace_s)

    async def try_to_evict_new_connection() -> None:
        async with running_server(StubEndpoint()) as (http_server, connect):
            await connect()
            while not http_server.connections:  # noqa: ASYNC110 - there is no event to wait for
                await asyncio.sleep(0)
            assert http_server._close_longest_idle() is is_closed

    asyncio.run(try_to_evict_new_connection())


def test_eviction_picks_longest_idle_and_spares_peer_and_busy_client() -> None:
    """A master that closed its peers' connections could be deposed."""

    async def evict_until_only_peer_and_busy_client_remain() -> None:
        async with running_server(endpoint := StubEndpoint()) as (server, connect):
            peer, busy, newer_idle, older_idle = [await connect() for _ in range(4)]
            # The stub leaves usage requests pending.
            busy.send("GET /v1/usage HTTP/1.1|host: [::1]")
            await endpoint.request_pending.wait()
            # Even an invalid request to a peer path marks the connection as a peer's.
            peer.send("GET /v1/peer/heartbeat HTTP/1.1|host: [::1]")
            assert await peer.read_status() == 405
            for client in (older_idle, newer_idle):
                client.send("GET /v1/status HTTP/1.1|host: [::1]")
                assert await client.read_status() == 200

            # Each call returns whether it found a connection to close.
            assert server._close_longest_idle()
            assert await older_idle.read_until_eof() == b""
            assert server._close_longest_idle()
            assert await newer_idle.read_until_eof() == b""
            assert not server._close_longest_idle()

            endpoint.pending_responders[0](OK_RESPONSE)
            assert await busy.read_status() == 200

    asyncio.run(evict_until_only_peer_and_busy_client_remain())


def test_read_budget_limits_requests_per_loop_iteration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A burst of requests must not delay the master's heartbeats."""
    request = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"
    monkeypatch.setattr(server, "READ_BUDGET_BYTES", 5 * len(request))

    async def send_burst_and_count_requests_per_iteration() -> None:
        async with running_server(endpoint := StubEndpoint()) as (http_server, connect):
            clients = [await connect() for _ in range(20)]
            while len(http_server.connections) < len(clients):  # noqa: ASYNC110 - no event exists
                await asyncio.sleep(0)

            for connection in tuple(http_server.connections):
                # Simulate all requests arriving in the same iteration.
                connection.data_received(request)
            running_totals = [len(endpoint.requests)]
            while running_totals[-1] < len(clients):
                await asyncio.sleep(0)
                running_totals.append(len(endpoint.requests))

            # The read budget covers five requests per iteration.
            assert running_totals == [5, 10, 15, 20]
            assert [await client.read_status() for client in clients] == [200] * len(clients)

    asyncio.run(send_burst_and_count_requests_per_iteration())


def test_large_body_limit_applies_only_to_authenticated_peers() -> None:
    """The limit is chosen before the body is read, so other clients cannot exhaust memory."""
    http_server = HttpServer(StubEndpoint(), NodeRequestAuthorizer(secret="of the triad"))  # noqa: S106 - a test value
    path = "/v1/peer/append"
    assert http_server.body_limit_bytes(path, ()) == codec.MAX_REQUEST_BYTES
    assert (
        http_server.body_limit_bytes(path, ((b"triad-secret", b"guess"),))
        == codec.MAX_REQUEST_BYTES
    )
    peer_headers = ((b"triad-secret", b"of the triad"),)
    assert http_server.body_limit_bytes(path, peer_headers) == MAX_PEER_MESSAGE_BYTES
    assert http_server.body_limit_bytes("/v1/returns", peer_headers) == codec.MAX_REQUEST_BYTES

    # An unauthenticated body is not buffered beyond the small limit.
    exchange = messages.H11Exchange(http_server.body_limit_bytes)
    exchange.feed(b"POST /v1/peer/append HTTP/1.1\r\nHost: a\r\nContent-Length: 9000000\r\n\r\n")
    for _ in range(80):
        exchange.feed(b"x" * 100_000)
    assert len(exchange._body) <= codec.MAX_REQUEST_BYTES + 100_000


def test_peer_check_ignores_non_host_subject_alt_names() -> None:
    """lic1 appears only as an email entry. ``ssl`` returns DirName entries as nested tuples."""
    directory = ("DirName", ((("commonName", "licenses"),),))
    hosts = (("DNS", "lic2.corp.example"), ("IP Address", "10.77.0.2"))
    names = (directory, ("email", "lic1.corp.example"), *hosts)

    async def check_which_hosts_are_peers() -> None:
        connection = HttpConnection(HttpServer(StubEndpoint()))
        connection.connection_made(asyncio.Transport({"peercert": {"subjectAltName": names}}))
        for host, is_peer in (("lic1.corp.example", False), ("lic2.corp.example", True)):
            authorizer = NodeRequestAuthorizer(peers={host})
            assert authorizer.is_peer((), connection._cert_names) is is_peer

    asyncio.run(check_which_hosts_are_peers())
