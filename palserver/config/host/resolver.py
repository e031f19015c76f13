"""Resolve the names of other servers and etcd members, also while DNS fails or is silent.

The event loop's own resolver has no cache. uvloop also runs it on a few shared threads, which even
numeric addresses need, so lookups that hang would delay every new connection.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections import Counter
from contextlib import suppress
from typing import Any

from palclient.platforms import resolver as dns
from palclient.platforms.clock import monotonic

MAX_LOOKUP_S = 1.0
"""etcd allows itself little more than this to resolve a peer's name and connect."""


class PeerResolver:
    """Gives an event loop the client's DNS cache, and tracks the names whose lookups fail."""

    def __init__(self) -> None:
        self._cache = dns.CachingResolver(self._look_up)
        self._failures: Counter[tuple[str, int]] = Counter()  # In a row, by host and family.

    def install(self, loop: asyncio.AbstractEventLoop) -> None:
        """Replace the loop's ``getaddrinfo``, through which aiohttp and httpx resolve names."""
        vars(loop)["getaddrinfo"] = self._getaddrinfo

    def is_failing(self, host: str) -> bool:
        """Return whether the last two lookups of ``host`` were slow or found no address."""
        return all(self._failures[host, family] >= 2 for family in dns.FAMILIES)

    def start_lookup(self, host: str) -> None:
        """Look up ``host`` in the background, to update the cache and `is_failing`."""
        wakeup = _TaskWaker()
        self._cache.unsubscribe(self._cache.start_lookup(host, wakeup), wakeup)

    async def _getaddrinfo(self, host: bytes | str, port: int, **_hints: int) -> list[Any]:
        """Return the addresses for a TCP connection: the last known ones if DNS fails or is slow.

        The hints are ignored, because a server makes no other kind of lookup on its loop.
        """
        name = host.decode() if isinstance(host, bytes) else host
        wakeup = _TaskWaker()
        now = monotonic()
        # Give both address families a moment, since the peer may be reachable through only one.
        partial_result_at = now + dns.SLOW_LOOKUP_S
        lookup = dns.PendingAddressLookup(name, self._cache, wakeup, now=now, deadline=math.inf)
        try:
            while True:
                addresses = lookup.addresses(now)
                if lookup.is_complete or (addresses and now >= partial_result_at):
                    break
                await wakeup.wait(min(MAX_LOOKUP_S, lookup.get_next_deadline(now) - now))
                now = monotonic()
        finally:
            lookup.cancel()
        if not addresses:
            raise socket.gaierror(f"the DNS lookup failed ({lookup.error})")
        return [
            (family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (ip, port, *ipv6_fields))
            for family, (ip, _, *ipv6_fields) in addresses
        ]

    def _look_up(self, host: str, family: int) -> tuple[dns.Address, ...]:
        started_at = monotonic()
        failures = self._failures[host, family] + 1
        try:
            addresses = dns.resolve_host(host, family)
            if monotonic() - started_at < MAX_LOOKUP_S:
                failures = 0
            return addresses
        finally:
            self._failures[host, family] = failures


class _TaskWaker:
    """Lets a lookup thread wake a task."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()

    def notify(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self, timeout_s: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._event.wait(), timeout_s)
        self._event.clear()


peer_resolver = PeerResolver()
