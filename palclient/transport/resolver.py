"""Resolve host names.

Look-ups run on daemon threads, because the system's resolver can neither be interrupted nor given a
deadline; callers stop waiting at their own deadlines. IPv4 and IPv6 addresses are looked up side by
side, and used as soon as they are known (RFC 8305): some networks never answer for one of them.
While the resolver is late or down, the last known addresses are used.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from palclient.errors import explain
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Nudged, get_unpatched, new_native_lock, start_thread

# For this time the cached addresses are used without a look-up.
NAME_FRESH_S = 10.0
# After this time without a result of the resolver, older addresses are used.
NAME_LATE_S = 0.05
FAMILIES = (socket.AF_INET6, socket.AF_INET)
# More than any host has; a faulty resolver may return thousands.
MAX_ADDRESSES = 64

# The address family and the argument of connect(), whose port is filled in later.
Address = tuple[int, tuple[Any, ...]]
# Called with a host and an address family.
Resolve = Callable[[str, int], tuple[Address, ...]]


def resolve_host(host: str, family: int, flags: int = 0) -> tuple[Address, ...]:
    """Return the addresses from the system's resolver. Blocks without a limit; raises OSError.

    With ``AI_NUMERICHOST`` in ``flags`` it only parses numeric addresses, and does not block.
    """
    # As bytes, an invalid label gets the message of the system.
    name: str | bytes = host.encode() if host.isascii() else host
    look_up = get_unpatched(socket, "getaddrinfo")
    found = look_up(name, 0, family, socket.SOCK_STREAM, socket.IPPROTO_TCP, flags)
    return tuple((family, tuple(address)) for family, _, _, _, address in found[:MAX_ADDRESSES])


class Lookup:
    """The look-ups of one host, each on its own thread, and what they have found so far."""

    __slots__ = ("addresses", "error", "running", "waiting")

    def __init__(self) -> None:
        self.running = 0
        self.addresses: tuple[Address, ...] = ()
        self.error = ""
        self.waiting: list[Nudged] = []


class Resolver:
    """Resolves hosts, with one ``Lookup`` per name at a time, and caches the addresses."""

    def __init__(self, resolve: Resolve) -> None:
        self._resolve = resolve
        self.forget()

    def forget(self) -> None:
        """Clear the cache and the look-ups; in a forked child their threads do not exist."""
        self._lock = new_native_lock()
        self._running: dict[str, Lookup] = {}
        self._known: dict[str, tuple[float, tuple[Address, ...]]] = {}
        # The address of each host that connected last.
        self._preferred: dict[str, Address] = {}

    def known(self, host: str, since: float = float("-inf")) -> tuple[Address, ...]:
        """Return the addresses of the last successful look-up if it ended after ``since``, else ().

        A numeric address needs no look-up.
        """
        resolved_at, addresses = self._known.get(host, (0.0, ()))
        if addresses:
            return self.sorted(host, addresses) if resolved_at >= since else ()
        with suppress(OSError, ValueError):
            return resolve_host(host, socket.AF_UNSPEC, socket.AI_NUMERICHOST)
        return ()

    def look_up(self, host: str, wakeup: Nudged) -> Lookup:
        """Start a look-up, or join the running one; it nudges ``wakeup`` with each result."""
        with self._lock:
            lookup = self._running.get(host)
            if lookup is None:
                lookup = Lookup()
                for family in FAMILIES:
                    self._start(host, family, lookup)
                if lookup.running:
                    # It cannot have ended yet: that takes the lock.
                    self._running[host] = lookup
            lookup.waiting.append(wakeup)
        return lookup

    def _start(self, host: str, family: int, lookup: Lookup) -> None:
        try:
            start_thread(partial(self._run, host, family, lookup), "palclient-name-lookup")
        except RuntimeError as error:
            # No thread is left, or the interpreter is exiting: cached addresses are used.
            lookup.error = str(error)
        else:
            lookup.running += 1

    def leave(self, lookup: Lookup, wakeup: Nudged) -> None:
        """Stop waiting for a look-up."""
        with self._lock, suppress(ValueError):
            lookup.waiting.remove(wakeup)

    def _run(self, host: str, family: int, lookup: Lookup) -> None:
        """Look up one kind of addresses, on a thread of its own."""
        addresses: tuple[Address, ...] = ()
        error = "the resolver failed"
        try:
            addresses = self._resolve(host, family)
        except OSError as problem:
            error = explain(problem)
        except ValueError as problem:
            # A label is empty or too long.
            error = str(problem)
        finally:
            self._note(host, lookup, addresses, error)

    def _note(self, host: str, lookup: Lookup, addresses: tuple[Address, ...], error: str) -> None:
        with self._lock:
            lookup.running -= 1
            if addresses:
                lookup.addresses = tuple(dict.fromkeys(lookup.addresses + addresses))
                self._known[host] = (monotonic(), lookup.addresses)
            else:
                lookup.error = error
            if not lookup.running:
                self._running.pop(host, None)
            waiting = tuple(lookup.waiting)
        for wakeup in waiting:
            wakeup.nudge()

    def sorted(self, host: str, addresses: Iterable[Address]) -> tuple[Address, ...]:
        """Return the addresses starting with the one that connected last."""
        preferred = self._preferred.get(host)
        return tuple(sorted(addresses, key=lambda address: address != preferred))

    def prefer(self, host: str, address: Address) -> None:
        """Have an address tried first next time, since it connected."""
        if self._preferred.get(host) != address:
            self._preferred[host] = address

    def expire(self, host: str) -> None:
        """Have the host looked up again before the next attempt, since no address connected."""
        _, addresses = self._known.get(host, (0.0, ()))
        if addresses:
            self._known[host] = (float("-inf"), addresses)


class AddressSearch:
    """The addresses of one host for one attempt to connect: cached ones, or those of a look-up."""

    def __init__(self, host: str, resolver: Resolver, wakeup: Nudged, *, now: float) -> None:
        # Whether all addresses are known.
        self.is_over = False
        # When to look again, even if the wakeup is not nudged.
        self.late_at = now + NAME_LATE_S
        self.error = ""
        self._host = host
        self._resolver = resolver
        self._wakeup = wakeup
        self._lookup: Lookup | None = None

    def addresses(self, now: float) -> tuple[Address, ...]:
        """Return the addresses that are known by now."""
        if self._lookup is None:
            fresh = self._resolver.known(self._host, since=now - NAME_FRESH_S)
            if fresh:
                self.is_over = True
                return fresh
            self._lookup = self._resolver.look_up(self._host, self._wakeup)
        lookup = self._lookup
        # Read ``running`` before the addresses, so that a concurrent result is not missed.
        self.is_over, self.error = not lookup.running, lookup.error
        if lookup.addresses:
            return self._resolver.sorted(self._host, lookup.addresses)
        return self._resolver.known(self._host) if self.is_over or now >= self.late_at else ()

    def cancel(self) -> None:
        """Stop waiting for the look-up."""
        if self._lookup is not None:
            self._resolver.leave(self._lookup, self._wakeup)
