"""Resolve host names.

Lookups run on daemon threads, because the system resolver cannot be interrupted or given a timeout;
callers stop waiting at their own deadlines. IPv4 and IPv6 are looked up in parallel, since some
networks never respond for one of them (RFC 8305). While DNS is slow or down, the last known
addresses are used.

IPv4 is always tried first, whichever result arrives first. Otherwise a rule such as ``INCLUDE F
INTERNET 10.7.0.*`` would sometimes admit a computer and sometimes deny it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from palclient.errors import explain
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Waker, get_unpatched, new_native_lock, start_thread

# How long cached addresses are used without a new lookup.
CACHE_TTL_S = 10.0
# How long to wait for a lookup before falling back to stale addresses.
SLOW_LOOKUP_S = 0.05
# How long after the start of a lookup its IPv6 addresses are held back for the IPv4 result.
IPV4_WAIT_S = 0.5
# How long a preferred address is tried first. Short, so that we soon behave like a new process.
PREFERENCE_TTL_S = 15.0
FAMILIES = (socket.AF_INET, socket.AF_INET6)
# More than any host has; a faulty resolver may return thousands.
MAX_ADDRESSES = 64

# An address family and a socket address, whose port is filled in later.
Address = tuple[int, tuple[Any, ...]]
# Called with a host and an address family.
Resolve = Callable[[str, int], tuple[Address, ...]]


def resolve_host(host: str, family: int, flags: int = 0) -> tuple[Address, ...]:
    """Resolve a host with the system resolver. May block indefinitely; raises OSError.

    With ``AI_NUMERICHOST`` in ``flags``, it only parses numeric addresses and does not block.
    """
    # Passing bytes skips Python's IDNA codec, so an invalid label gets the OS error message.
    name: str | bytes = host.encode() if host.isascii() else host
    getaddrinfo = get_unpatched(socket, "getaddrinfo")
    results = getaddrinfo(name, 0, family, socket.SOCK_STREAM, socket.IPPROTO_TCP, flags)
    return tuple((family, tuple(address)) for family, _, _, _, address in results[:MAX_ADDRESSES])


def get_ip_address(address: Address) -> str:
    """Return the numeric address as text."""
    _family, socket_address = address
    return str(socket_address[0])


class DnsLookup:
    """The parallel IPv4 and IPv6 queries for one host, and their results so far."""

    __slots__ = ("addresses", "error", "running", "started_at", "waiting")

    def __init__(self) -> None:
        self.started_at = monotonic()
        self.running = 0
        self.addresses: tuple[Address, ...] = ()
        self.error = ""
        self.waiting: list[Waker] = []

    @property
    def may_find_ipv4(self) -> bool:
        """Whether a query is still running and no IPv4 address has been found yet."""
        return bool(self.running) and socket.AF_INET not in dict(self.addresses)


class CachingResolver:
    """Resolves hosts, with one ``DnsLookup`` per name at a time, and caches the addresses."""

    def __init__(self, resolve: Resolve) -> None:
        self._resolve = resolve
        self.clear()

    def clear(self) -> None:
        """Reset the cache and the running lookups, whose threads do not survive a fork."""
        self._lock = new_native_lock()
        self._running: dict[str, DnsLookup] = {}
        self._cache: dict[str, tuple[float, tuple[Address, ...]]] = {}
        # Each host's preferred address, and when that preference expires.
        self._preferred: dict[str, tuple[Address, float]] = {}

    def get_cached(self, host: str, since: float = float("-inf")) -> tuple[Address, ...]:
        """Return the host's cached addresses, or () if there are none as recent as ``since``.

        A numeric address is returned as is, since it needs no lookup.
        """
        resolved_at, addresses = self._cache.get(host, (0.0, ()))
        if addresses:
            return self.sort_addresses(host, addresses) if resolved_at >= since else ()
        with suppress(OSError, ValueError):
            return resolve_host(host, socket.AF_UNSPEC, socket.AI_NUMERICHOST)
        return ()

    def list_ip_addresses(self, host: str, first: Address | None = None) -> tuple[str, ...]:
        """Return ``first`` and the host's other cached addresses as text, IPv4 before IPv6."""
        _, cached = self._cache.get(host, (0.0, ()))
        addresses = [] if first is None else [first]
        addresses += sorted(cached, key=lambda address: address[0] != socket.AF_INET)
        return tuple(dict.fromkeys(map(get_ip_address, addresses)))

    def start_lookup(self, host: str, wakeup: Waker) -> DnsLookup:
        """Start a DNS lookup, or join a running one. ``wakeup`` is notified of each result."""
        with self._lock:
            lookup = self._running.get(host)
            if lookup is None:
                lookup = DnsLookup()
                for family in FAMILIES:
                    self._start_lookup_thread(host, family, lookup)
                if lookup.running:
                    # The threads cannot have finished yet, because they need the lock.
                    self._running[host] = lookup
            lookup.waiting.append(wakeup)
        return lookup

    def _start_lookup_thread(self, host: str, family: int, lookup: DnsLookup) -> None:
        try:
            start_thread(
                partial(self._resolve_family, host, family, lookup), "palclient-name-lookup"
            )
        except RuntimeError as error:
            # Out of threads, or the interpreter is exiting. Cached addresses are used instead.
            lookup.error = str(error)
        else:
            lookup.running += 1

    def unsubscribe(self, lookup: DnsLookup, wakeup: Waker) -> None:
        """Stop waiting for a lookup."""
        with self._lock, suppress(ValueError):
            lookup.waiting.remove(wakeup)

    def _resolve_family(self, host: str, family: int, lookup: DnsLookup) -> None:
        """Resolve one address family and record the result. Runs on its own thread."""
        addresses: tuple[Address, ...] = ()
        error = "the resolver failed"
        try:
            addresses = self._resolve(host, family)
        except OSError as lookup_error:
            error = explain(lookup_error)
        except ValueError as lookup_error:
            # A label is empty or too long.
            error = str(lookup_error)
        finally:
            self._record_result(host, lookup, addresses, error)

    def _record_result(
        self, host: str, lookup: DnsLookup, addresses: tuple[Address, ...], error: str
    ) -> None:
        """Merge one address family's result into the lookup, cache it, and wake the waiters."""
        with self._lock:
            lookup.running -= 1
            if addresses:
                lookup.addresses = tuple(dict.fromkeys(lookup.addresses + addresses))
            else:
                lookup.error = error
            # Do not cache IPv6 alone while IPv4 may follow: callers would treat it as complete.
            if lookup.addresses and not lookup.may_find_ipv4:
                self._cache[host] = (monotonic(), lookup.addresses)
            if not lookup.running:
                self._running.pop(host, None)
            waiting = tuple(lookup.waiting)
        for wakeup in waiting:
            wakeup.notify()

    def sort_addresses(self, host: str, addresses: Iterable[Address]) -> tuple[Address, ...]:
        """Sort addresses in the order to try them: the preferred one, then IPv4, then IPv6."""
        preferred = self._get_preferred(host)

        def rank(address: Address) -> tuple[bool, bool]:
            return address != preferred, address[0] != socket.AF_INET

        return tuple(sorted(addresses, key=rank))

    def prefer(self, host: str, address: Address) -> None:
        """Try ``address`` first for `PREFERENCE_TTL_S`. Repeated calls do not extend that time."""
        if self._get_preferred(host) != address:
            self._preferred[host] = (address, monotonic() + PREFERENCE_TTL_S)

    def _get_preferred(self, host: str) -> Address | None:
        address, expires_at = self._preferred.get(host, (None, -inf))
        return address if monotonic() < expires_at else None

    def expire(self, host: str) -> None:
        """Mark the host's addresses as stale, so that the next connection looks them up again."""
        _, addresses = self._cache.get(host, (0.0, ()))
        if addresses:
            self._cache[host] = (-inf, addresses)

    def invalidate(self, host: str) -> None:
        """Expire the host's addresses and clear its preference, after reaching a wrong service."""
        self._preferred.pop(host, None)
        self.expire(host)

    def resolves_to(self, host: str, address: Address) -> bool:
        """Return whether the host has this address, in the family that would be tried first."""
        cached = self.get_cached(host)
        return not cached or (address in cached and address[0] == cached[0][0])


class PendingAddressLookup:
    """Supplies a host's addresses, as they become available, to one connection attempt.

    Fresh cached addresses are used if there are any. Otherwise they come from a lookup.
    """

    def __init__(
        self, host: str, resolver: CachingResolver, wakeup: Waker, *, now: float, deadline: float
    ) -> None:
        """Prepare to resolve ``host`` for one connection attempt, from the cache or through DNS."""
        # Whether all addresses are known.
        self.is_complete = False
        self.error = ""
        # If the lookup is still running at this time, use expired cache entries instead.
        self._stale_fallback_at = now + SLOW_LOOKUP_S
        # Stop waiting for IPv4 halfway to the deadline, so that IPv6 still has time to connect.
        self._ipv6_fallback_at = (now + deadline) / 2
        self._host = host
        self._resolver = resolver
        self._wakeup = wakeup
        self._lookup: DnsLookup | None = None

    def addresses(self, now: float) -> tuple[Address, ...]:
        """Return the addresses that are available so far, starting a DNS lookup if necessary."""
        if self._lookup is None:
            fresh_addresses = self._resolver.get_cached(self._host, since=now - CACHE_TTL_S)
            if fresh_addresses:
                self.is_complete = True
                return fresh_addresses
            self._lookup = self._resolver.start_lookup(self._host, self._wakeup)
            ipv4_deadline = self._lookup.started_at + IPV4_WAIT_S
            self._ipv6_fallback_at = min(self._ipv6_fallback_at, ipv4_deadline)
        lookup = self._lookup
        # Read ``running`` before the addresses, so that a concurrent result is not missed.
        self.is_complete = not lookup.running
        self.error = lookup.error
        is_waiting_for_ipv4 = now < self._ipv6_fallback_at and lookup.may_find_ipv4
        if not is_waiting_for_ipv4 and lookup.addresses:
            return self._resolver.sort_addresses(self._host, lookup.addresses)
        if self.is_complete or now >= self._stale_fallback_at:
            # The lookup failed or is slow, so fall back to stale addresses.
            return self._resolver.get_cached(self._host)
        return ()

    def get_next_deadline(self, now: float) -> float:
        """Return the next time at which a fallback may make more addresses available."""
        deadlines = (self._stale_fallback_at, self._ipv6_fallback_at)
        return min([deadline for deadline in deadlines if deadline > now], default=inf)

    def cancel(self) -> None:
        """Stop waiting for the lookup."""
        if self._lookup is not None:
            self._resolver.unsubscribe(self._lookup, self._wakeup)
