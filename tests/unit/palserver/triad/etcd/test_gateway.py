"""The transport parses etcd's responses, and canceled requests must not leak connections."""

import asyncio
import gc
import ssl
import weakref
from contextlib import aclosing, asynccontextmanager, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from palclient import AsyncClient, PalError
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.gateway import (
    TIMEOUT_PREFIX,
    GatewayTransport,
    MemberRequest,
    cancel_and_wait,
)

MAX_LOOP_ITERATIONS = 60
BODY = b'{"header": {"revision": "1"}}\n'
REQUEST = MemberRequest("https://lic1.:2379", "kv/range", {}, {"authorization": "t"}, timeout_s=3)


@asynccontextmanager
async def stub_etcd_server(*, is_silent=False):
    """Run a minimal HTTP server, and yield its port and the set of its open connections.

    A silent server never responds. On exit, wait for clients to close all connections.
    """
    connections = set()

    async def handle_connection(reader, writer):
        """Track a connection until it closes, and respond to each request unless ``is_silent``."""
        connections.add(writer)
        with suppress(OSError, EOFError):
            while headers := await reader.readuntil(b"\r\n\r\n"):
                # Keep a watch open by announcing one byte more than is sent.
                length = len(BODY) + (b"/v3/watch" in headers)
                if not is_silent:
                    writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % length + BODY)
                # Consume the JSON body. Without one, block until the client disconnects.
                await reader.readuntil(b"}" if b"content-length" in headers.lower() else b"\0")
        connections.discard(writer)
        writer.close()

    async with await asyncio.start_server(handle_connection, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1], connections
        await wait_until(lambda: not connections)


async def wait_until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def cancel_at_each_loop_iteration(make_request):
    """Start a request repeatedly, and cancel it after 0, 1, 2, ... event loop iterations."""
    for iterations in range(MAX_LOOP_ITERATIONS):
        task = asyncio.create_task(make_request())
        for _ in range(iterations):
            await asyncio.sleep(0)
        task.cancel()
        with suppress(asyncio.CancelledError, PalError):
            await task


def busy_connections(transport):
    """Return the pooled connections that httpcore cannot reuse for another request."""
    return [connection for connection in transport._pool.connections if not connection.is_idle()]


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("is_silent", [False, True])
def test_canceled_etcd_call_does_not_leak_connection(is_silent):
    """Requests to slower members are canceled at any stage. A leak makes the wait time out."""

    async def cancel_calls_and_wait_for_cleanup():
        """Cancel an etcd call at every stage. Time out if a connection or task stays busy."""
        async with stub_etcd_server(is_silent=is_silent) as (port, _):
            etcd = EtcdClient(
                [f"http://127.0.0.1:{port}"], "/test/", timeout_s=1 if is_silent else 30
            )
            await cancel_at_each_loop_iteration(lambda: etcd.call("kv/range", {}))
            await wait_until(
                lambda: not busy_connections(etcd.gateway._http) and not etcd.gateway._tasks
            )
            await etcd.close()

    asyncio.run(cancel_calls_and_wait_for_cleanup())


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("is_silent", [False, True])
def test_canceled_watch_closes_connection(is_silent):
    """This includes a watch that is still connecting. A leak makes the wait time out."""

    async def cancel_watches_and_wait_for_cleanup():
        """Cancel an etcd watch at every stage. Time out if a connection stays open."""
        async with stub_etcd_server(is_silent=is_silent) as (port, connections):
            etcd = EtcdClient([f"http://127.0.0.1:{port}"], "/test/", timeout_s=0.5)

            async def watch():
                with suppress(EtcdError):
                    async with aclosing(etcd.watch("", 0)) as changes:
                        await anext(changes)

            await cancel_at_each_loop_iteration(watch)
            await wait_until(lambda: not connections and not etcd.gateway._stream_pools)
            await etcd.close()

    asyncio.run(cancel_watches_and_wait_for_cleanup())


@pytest.mark.long(each_python=True)
def test_canceled_client_call_does_not_leak_custom_transport_connection():
    """Each failover cancels requests, so leaks would exhaust the pool of 100 connections."""

    async def cancel_requests_and_wait_for_cleanup():
        async with stub_etcd_server(is_silent=True) as (port, _):
            transport = httpx.AsyncHTTPTransport()
            async with AsyncClient(f"{port}@127.0.0.1", transport=transport) as client:
                await cancel_at_each_loop_iteration(client.status)
                await wait_until(lambda: not busy_connections(transport))

    asyncio.run(cancel_requests_and_wait_for_cleanup())


@pytest.fixture
def http(monkeypatch):
    """Replaces httpx's connection pools. ``send`` receives the requests of all of them."""
    http = SimpleNamespace(send=AsyncMock(), close_pool=AsyncMock())
    pool = Mock(handle_async_request=http.send, aclose=http.close_pool)
    http.open_pool = Mock(return_value=pool)
    monkeypatch.setattr(httpx, "AsyncHTTPTransport", http.open_pool)
    return http


async def hang(_request):
    await asyncio.Event().wait()


@pytest.mark.parametrize("body", [{}, {"header": {}}, {"alarms": []}])
def test_etcd_response_is_returned(virtual_loop, http, body):
    http.send.return_value = httpx.Response(200, json=body)
    assert virtual_loop.run(GatewayTransport().post(REQUEST)) == body


def test_request_uses_tls_context_headers_and_server_name_without_dot(virtual_loop, http):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    http.send.return_value = httpx.Response(200, content=BODY)
    virtual_loop.run(GatewayTransport(tls).post(REQUEST))
    [request] = http.send.call_args.args
    assert http.open_pool.call_args.kwargs["verify"] is tls
    assert request.headers["authorization"] == "t"
    assert request.extensions["sni_hostname"] == "lic1"


@pytest.mark.parametrize(
    "status, text",
    [(404, "<html>"), (200, "[]"), (200, '{"result": 1}'), (200, '{"code": "ok"}'), (503, "{}")],
)
def test_response_from_unrelated_service_is_error_without_code(virtual_loop, http, status, text):
    http.send.return_value = httpx.Response(status, text=text)
    with pytest.raises(EtcdError, match=f"HTTP {status}") as exc_info:
        virtual_loop.run(GatewayTransport().post(REQUEST))
    assert exc_info.value.code == 0


@pytest.mark.parametrize(
    "failure, pattern",
    [
        (hang, f"^{TIMEOUT_PREFIX}"),
        (httpx.ReadTimeout(""), f"^{TIMEOUT_PREFIX}"),
        (TimeoutError(), f"^{TIMEOUT_PREFIX}"),
        (httpx.ConnectError("Refused."), "^Refused$"),
        (ConnectionResetError(), "closed"),
    ],
)
def test_network_failure_becomes_etcd_error(virtual_loop, http, failure, pattern):
    http.send.side_effect = failure
    with pytest.raises(EtcdError, match=pattern):
        virtual_loop.run(GatewayTransport().post(REQUEST))


def test_stream_yields_messages_until_connection_fails(virtual_loop, http):
    async def send_body():
        yield b'{"result": {"header": {}}}\n'
        raise httpx.ReadError("reset")

    http.send.return_value = httpx.Response(200, content=send_body())
    messages = GatewayTransport().stream(REQUEST)
    assert virtual_loop.run(anext(messages)) == {"header": {}}
    # A watch may be idle for any length of time.
    assert http.send.call_args.args[0].extensions["timeout"]["read"] is None
    with pytest.raises(EtcdError, match=r"^reset$"):
        virtual_loop.run(anext(messages))


def test_stream_that_never_connects_is_closed_after_grace_period(virtual_loop, http):
    http.send.side_effect = hang
    with pytest.raises(EtcdError, match=TIMEOUT_PREFIX):
        virtual_loop.run(anext(GatewayTransport().stream(REQUEST)))
    virtual_loop.advance(REQUEST.timeout_s)
    assert http.close_pool.await_count == 0
    virtual_loop.advance(10 * REQUEST.timeout_s)
    assert http.close_pool.await_count == 1
    assert not asyncio.all_tasks(virtual_loop)


def test_close_fails_pending_request(virtual_loop, http, caplog):
    http.send.side_effect = hang
    gateway = GatewayTransport()
    request = virtual_loop.create_task(gateway.post(REQUEST))
    virtual_loop.advance(0.1)
    virtual_loop.run(gateway.close())
    virtual_loop.advance(0.1)
    assert isinstance(request.exception(), EtcdError)
    assert "Exception in callback" not in caplog.text


def test_close_includes_pool_of_open_stream(virtual_loop, http):
    http.send.return_value = httpx.Response(200, content=BODY)
    gateway = GatewayTransport()
    messages = gateway.stream(REQUEST)
    virtual_loop.run(anext(messages))
    virtual_loop.run(gateway.close())
    assert http.close_pool.await_count == http.open_pool.call_count
    virtual_loop.run(messages.aclose())
    virtual_loop.advance(1)


def test_task_that_swallows_cancellation_is_canceled_again(virtual_loop):
    async def connect():
        with suppress(asyncio.CancelledError):
            await hang(REQUEST)
        await hang(REQUEST)

    task = virtual_loop.create_task(connect())
    virtual_loop.run(cancel_and_wait(task))
    assert task.cancelled()


def test_abandoned_request_that_fails_is_freed_without_log_message(virtual_loop, http, caplog):
    tasks = weakref.WeakSet()

    async def fail_late(_request):
        tasks.add(asyncio.current_task())
        await asyncio.sleep(2 * REQUEST.timeout_s)
        raise httpx.ReadError("late failure")

    http.send.side_effect = fail_late
    gateway = GatewayTransport()
    with pytest.raises(EtcdError):
        virtual_loop.run(gateway.post(REQUEST))
    virtual_loop.advance(2 * REQUEST.timeout_s)
    gc.collect()
    assert not tasks
    assert "late failure" not in caplog.text
