"""Canceled requests must not leak connections."""

import asyncio
from contextlib import aclosing, asynccontextmanager, suppress

import httpx
import pytest

from palclient import AsyncClient, PalError
from palserver.triad.etcd.client import EtcdClient, EtcdError

MAX_LOOP_ITERATIONS = 60
BODY = b'{"header": {"revision": "1"}}\n'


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


def test_canceled_client_call_does_not_leak_custom_transport_connection():
    """Each failover cancels requests, so leaks would exhaust the pool of 100 connections."""

    async def cancel_requests_and_wait_for_cleanup():
        async with stub_etcd_server(is_silent=True) as (port, _):
            transport = httpx.AsyncHTTPTransport()
            async with AsyncClient(f"{port}@127.0.0.1", transport=transport) as client:
                await cancel_at_each_loop_iteration(client.status)
                await wait_until(lambda: not busy_connections(transport))

    asyncio.run(cancel_requests_and_wait_for_cleanup())
