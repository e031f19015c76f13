"""Nodes reach each other by name, even if the name server is slow or gone."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import patch

from fakeserver.http.resolver import PeerResolver

Lookups = asyncio.Queue[asyncio.Future[str]]


def run(test: Callable[[Lookups], Awaitable[None]]) -> None:
    """Run a test that answers each lookup itself."""
    lookups = Lookups()

    async def getaddrinfo(*_name: object, **_options: object) -> list[Any]:
        lookups.put_nowait(answer := asyncio.Future[str]())
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (await answer, 0))]

    async def main() -> None:
        with patch.object(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo):
            await test(lookups)

    asyncio.run(main())


def test_a_lookup_continues_after_its_caller_has_timed_out() -> None:
    """Otherwise a name server that is slower than a failover would never be heard."""

    async def test(lookups: Lookups) -> None:
        resolver = PeerResolver("lic1")
        first = asyncio.create_task(resolver.resolve())
        lookup = await lookups.get()
        first.cancel()
        second = asyncio.create_task(resolver.resolve())
        await asyncio.wait([first])
        lookup.set_result("192.0.2.1")
        assert await second == ["192.0.2.1"]
        assert lookups.empty()

    run(test)


def test_the_last_address_is_used_until_a_lookup_finds_another() -> None:
    """No connection waits for the name server twice, and a peer that has moved is found."""

    async def test(lookups: Lookups) -> None:
        resolver = PeerResolver("lic1")
        first = asyncio.create_task(resolver.resolve())
        (await lookups.get()).set_result("192.0.2.1")
        assert await first == await resolver.resolve() == ["192.0.2.1"]
        (await lookups.get()).set_result("192.0.2.2")
        await asyncio.sleep(0)
        assert await resolver.resolve() == ["192.0.2.2"]

    run(test)
