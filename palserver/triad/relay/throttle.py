"""Limit what a standby relays, in total and for each client address. No I/O.

etcd keeps every batch until it is compacted, so bytes are limited as well as requests in flight.
Half of each allowance is reserved for seats that are already held, so that a flood of checkouts or
reports costs nobody a lease. Requests over a limit wait, and their addresses take turns.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

from palserver.model.timing import LONG_AGO

MAX_IN_FLIGHT = 256
MAX_BYTES_PER_S = 200_000
ADDRESS_SHARE = 1 / 4
RESERVED_SHARE = 1 / 2
BURST_S = 2.0

REPORT_SLOTS = int(MAX_IN_FLIGHT * ADDRESS_SHARE * (1 - RESERVED_SHARE))
"""A usage page is large, and is only charged when it arrives, so an address gets one at a time."""

Ticket = TypeVar("Ticket", bound=Hashable)


class RelayAllowance:
    """A count of requests in flight, and a token bucket of bytes that is full at ``full_at``."""

    def __init__(self, share: float) -> None:
        self._share = share
        self.in_flight = 0
        self.full_at = LONG_AGO

    def has_room(self, now: float, *, is_held: bool) -> bool:
        """Whether another request may be sent."""
        usable = 1 if is_held else 1 - RESERVED_SHARE
        has_slot = self.in_flight < MAX_IN_FLIGHT * self._share * usable
        return has_slot and self.full_at < now + BURST_S * usable

    def charge(self, now: float, size_bytes: int, slots: int = 0) -> None:
        """Spend bytes, and take slots or, if ``slots`` is negative, return them."""
        self.in_flight += slots
        self.full_at = max(self.full_at, now) + size_bytes / (MAX_BYTES_PER_S * self._share)


class RelayThrottle(Generic[Ticket]):
    """Queues requests until both the total allowance and their address's have room."""

    def __init__(self) -> None:
        self.total = RelayAllowance(1)
        self._by_address: dict[str, RelayAllowance] = {}
        # The waiting requests, by whether their seats are held and then by address.
        self._lanes: dict[bool, OrderedDict[str, OrderedDict[Ticket, None]]] = {
            True: OrderedDict(),
            False: OrderedDict(),
        }

    @property
    def has_waiting(self) -> bool:
        """Whether any request is queued."""
        return any(self._lanes.values())

    def enqueue(self, ticket: Ticket, address: str, *, is_held: bool) -> None:
        """Queue a request behind the others from its address."""
        self._lanes[is_held].setdefault(address, OrderedDict())[ticket] = None

    def discard(self, ticket: Ticket, address: str) -> bool:
        """Remove a request, and return whether it was queued."""
        for lane in self._lanes.values():
            if ticket in lane.get(address, ()):
                del lane[address][ticket]
                if not lane[address]:
                    del lane[address]
                return True
        return False

    def pop_admitted(self, now: float) -> Iterator[Ticket]:
        """Yield the requests that may be sent. The caller must `charge` each before the next."""
        for is_held, lane in self._lanes.items():
            skipped = 0
            while skipped < len(lane) and self.total.has_room(now, is_held=is_held):
                address = next(iter(lane))
                lane.move_to_end(address)
                allowance = self._by_address.get(address)
                if allowance and not allowance.has_room(now, is_held=is_held):
                    skipped += 1
                    continue
                skipped = 0
                ticket = next(iter(lane[address]))
                self.discard(ticket, address)
                yield ticket

    def charge(self, address: str, now: float, *, size_bytes: int = 0, slots: int = 0) -> None:
        """Charge both allowances, as in `RelayAllowance.charge`."""
        if address not in self._by_address:
            self._by_address[address] = RelayAllowance(ADDRESS_SHARE)
        self._by_address[address].charge(now, size_bytes, slots)
        self.total.charge(now, size_bytes, slots)

    def prune(self, now: float) -> None:
        """Discard the allowances that have refilled completely."""
        self._by_address = {
            address: allowance
            for address, allowance in self._by_address.items()
            if allowance.in_flight or allowance.full_at > now
        }
