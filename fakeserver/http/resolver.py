"""Resolve the name of a peer, so that a slow or dead name server cannot prevent a failover."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from contextlib import suppress


class PeerResolver:
    """The addresses of one peer, shared by all links to it. For use on one event loop."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._addresses: list[str] = []
        self._lookup: asyncio.Task[None] | None = None

    async def resolve(self) -> list[str]:
        """Return the last known addresses, and refresh them in the background.

        Waits for the name server only while none is known. The list is empty if that lookup fails.
        """
        with suppress(ValueError):
            return [str(ipaddress.ip_address(self._host))]
        if self._lookup is None or self._lookup.done():
            self._lookup = asyncio.create_task(self._look_up(), name=f"lookup of {self._host}")
        if not self._addresses:
            # The caller may time out first; the next one then gets the result.
            await asyncio.shield(self._lookup)
        return self._addresses

    async def _look_up(self) -> None:
        with suppress(OSError, UnicodeError):
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            self._addresses = list(dict.fromkeys(_to_text(address) for *_, address in found))


def _to_text(address: tuple[object, ...]) -> str:
    """Return the host of a socket address, with the zone that a link-local IPv6 address needs."""
    return f"{address[0]}%{address[3]}" if any(address[3:]) else str(address[0])
