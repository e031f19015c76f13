"""Resolving peer names when the DNS server is slow or down."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import patch

from fakeserver.http.resolver import PeerResolver

PendingLookups = asyncio.Queue[asyncio.Future[str]]


def run_with_stub_dns(scenario: Callable[[PendingLookups], Awaitable[None]]) -> None:
    """Run a scenario in which each DNS lookup queues a future for the scenario to complete."""
    lookups = PendingLookups()

    async def getaddrinfo(*_name: object, **_options: object) -> list[Any]:
        lookups.put_nowait(address := asyncio.Future[str]())
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (await address, 0))]

    async def main() -> None:
        with patch.object(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo):
            await scenario(lookups)

    asyncio.run(main())


def test_lookup_survives_canceled_caller_and_is_reused() -> None:
    """Otherwise a lookup that takes longer than the caller's timeout could never succeed."""

    async def cancel_first_of_two_callers(lookups: PendingLookups) -> None:
        """Check that the second caller gets the result of the DNS lookup that the first started."""
        resolver = PeerResolver("lic1")
        first_caller = asyncio.create_task(resolver.resolve())
        lookup = await lookups.get()
        first_caller.cancel()
        second_caller = asyncio.create_task(resolver.resolve())
        await asyncio.wait([first_caller])
        lookup.set_result("192.0.2.1")
        assert await second_caller == ["192.0.2.1"]
        assert lookups.empty()

    run_with_stub_dns(cancel_first_of_two_callers)


def test_cached_address_is_used_while_refreshing_in_background() -> None:
    """Only the first connection waits for DNS, but a changed address is still picked up."""

    async def resolve_while_address_changes(lookups: PendingLookups) -> None:
        resolver = PeerResolver("lic1")
        first_caller = asyncio.create_task(resolver.resolve())
        (await lookups.get()).set_result("192.0.2.1")
        assert await first_caller == await resolver.resolve() == ["192.0.2.1"]
        (await lookups.get()).set_result("192.0.2.2")
        await asyncio.sleep(0)
        assert await resolver.resolve() == ["192.0.2.2"]

    run_with_stub_dns(resolve_while_address_changes)
