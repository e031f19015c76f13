"""Cached DNS resolution, so that a slow or unavailable DNS server cannot prevent a failover."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from contextlib import suppress


class PeerResolver:
    """Caches one peer's addresses for all connections to it. Use it from one event loop only."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._addresses: list[str] = []
        self._lookup: asyncio.Task[None] | None = None

    async def resolve(self) -> list[str]:
        """Return the cached addresses and refresh them in the background, so slow DNS is harmless.

        Waits for the lookup only if nothing is cached, and returns an empty list if it fails.
        """
        with suppress(ValueError):
            return [str(ipaddress.ip_address(self._host))]
        if self._lookup is None or self._lookup.done():
            self._lookup = asyncio.create_task(self._look_up(), name=f"lookup of {self._host}")
        if not self._addresses:
            # Let the lookup finish for the next caller, even if this one times out.
            await asyncio.shield(self._lookup)
        return self._addresses

    async def _look_up(self) -> None:
        with suppress(OSError, UnicodeError):
            loop = asyncio.get_running_loop()
            results = await loop.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            self._addresses = list(dict.fromkeys(_format_host(address) for *_, address in results))


def _format_host(address: tuple[object, ...]) -> str:
    """Return the host of a socket address, with the zone that a link-local IPv6 address needs."""
    return f"{address[0]}%{address[3]}" if any(address[3:]) else str(address[0])
