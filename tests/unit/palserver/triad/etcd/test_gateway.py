"""Requests whose caller leaves must not cost a connection. A small HTTP server plays etcd."""

import asyncio
from contextlib import aclosing, asynccontextmanager, suppress

import httpx
import pytest

from palclient import AsyncClient, PalError
from palserver.triad.etcd.client import EtcdClient, EtcdError

TURNS = 60
BODY = b'{"header": {"revision": "1"}}\n'


@asynccontextmanager
async def member(*, is_silent=False):
    """Yield a port, and the connections that are open there."""
    connections = set()

    async def serve(reader, writer):
        connections.add(writer)
        with suppress(OSError, EOFError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                # A watch has no end.
                length = len(BODY) + (b"/v3/watch" in head)
                if not is_silent:
                    writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % length + BODY)
                await reader.readuntil(b"}" if b"content-length" in head.lower() else b"\0")
        connections.discard(writer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1], connections
        await until(lambda: not connections)


async def until(condition):
    """Wait for a condition."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def leave_at_each_turn(work):
    """Cancel the work after no turn of the loop, then after one, and so on."""
    for turns in range(TURNS):
        task = asyncio.create_task(work())
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        with suppress(asyncio.CancelledError, PalError):
            await task


def in_use(transport):
    """Return the connections that httpcore would give to no other request."""
    return [each for each in transport._pool.connections if not each.is_idle()]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_cancelled_call_to_etcd_loses_no_connection(is_silent):
    """A call cancels its slower requests, at whatever step they are."""

    async def main():
        async with member(is_silent=is_silent) as (port, _):
            etcd = EtcdClient(
                [f"http://127.0.0.1:{port}"], "/test/", timeout_s=1 if is_silent else 30
            )
            await leave_at_each_turn(lambda: etcd.call("kv/range", {}))
            await until(lambda: not in_use(etcd.gateway._http) and not etcd.gateway._tasks)
            await etcd.close()

    asyncio.run(main())


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_cancelled_watch_closes_its_connection(is_silent):
    """Also one that was cancelled while it connected."""

    async def main():
        async with member(is_silent=is_silent) as (port, connections):
            etcd = EtcdClient([f"http://127.0.0.1:{port}"], "/test/", timeout_s=0.5)

            async def watch():
                with suppress(EtcdError):
                    async with aclosing(etcd.watch("", 0)) as changes:
                        await anext(changes)

            await leave_at_each_turn(watch)
            await until(lambda: not connections and not etcd.gateway._stream_pools)
            await etcd.close()

    asyncio.run(main())


def test_a_cancelled_call_loses_no_connection_of_an_applications_transport():
    """Its pool has 100, and each failover cancels requests."""

    async def main():
        async with member(is_silent=True) as (port, _):
            transport = httpx.AsyncHTTPTransport()
            async with AsyncClient(f"{port}@127.0.0.1", transport=transport) as client:
                await leave_at_each_turn(client.status)
                await until(lambda: not in_use(transport))

    asyncio.run(main())
