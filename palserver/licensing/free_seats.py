"""Count how many seats of a pool a checkout may take, given the license, RESERVE and the queue.

A free seat number is not enough for a grant. After a line has expired or shrunk, its holders keep
numbers that no valid line has, and the free numbers of the other lines would let use exceed the
license. So this module counts held seats against licensed ones, for each version, and `seat_choice`
picks the numbers afterwards.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from palclient.licenses.versions import version_key
from palserver.licensing.option_rules import Holder
from palserver.licensing.reservations import ReserveLines
from palserver.licensing.seat_counts import SeatCounts
from palserver.model.license_lines import Span, count_seats
from palserver.model.requests import Checkout
from palserver.model.seats import Table, grant_of


class Offer(NamedTuple):
    """How many seats a pool has for one checkout.

    Attributes:
        free: The free seats for its version.
        allowed: How many of the free seats are not reserved for others.
        kept: How many seats of the highest versions must stay free for reservations.
    """

    free: int
    allowed: int
    kept: int = 0


class FreeSeats:
    """A tally of the free seats of one pool, made for one decision.

    Args:
        licensed: The seats that are valid now.
        own: Held seats that count as free, since they linger for the client that asks.
    """

    def __init__(
        self,
        table: Table,
        feature: str,
        licensed: Sequence[Span],
        counts: SeatCounts | None,
        own: Sequence[int] = (),
    ) -> None:
        self._feature = feature
        self._counts = counts if counts and counts.rules.reservations(feature) else None
        self._free = count_seats(licensed) - table.in_use(feature)
        self._pending = Counter[ReserveLines]()
        self._versions = {version_key(span.line.version) for span in licensed}
        self._by_version = Counter[tuple[int, ...]]()
        if len(self._versions) > 1:
            # Each version gets the seats that its lines add to those of the higher versions.
            for version in sorted(self._versions, reverse=True):
                covering = [span for span in licensed if version_key(span.line.version) >= version]
                higher = self._by_version.total()
                self._by_version[version] = count_seats(covering, licensed) - higher
            for held, seats in table.in_use_by_version(feature).items():
                self._by_version[version_key(held)] -= seats
        for seat in filter(None, [table.seat(feature, index) for index in own]):
            grant = grant_of(seat)
            self._count(grant.version, self._lines_of(grant.client), -1)

    def promise(self, request: Checkout, seats: int) -> None:
        """Count seats as held that a checkout further ahead in the queue will take."""
        self._count(request.version, self._lines_of(request.client), seats)

    def offer(self, request: Checkout) -> Offer:
        """Count the seats for a checkout. A reservation keeps a seat of the highest version."""
        of_version = self._free_for(request.version)
        counts = self._counts
        free = min(self._free, self._free if of_version is None else of_version)
        if counts is None or free <= 0:
            return Offer(free, free)
        reservations = counts.reservations(self._feature)
        count = request.count
        lines = self._lines_of(request.client)
        if len(self._versions) == 1 and not self._pending:
            # A shortcut: if the seats suffice however the reservations are dealt out, they need not
            # be dealt out, which takes longer with more holders.
            is_spare = free - reservations.total >= count
            if is_spare or reservations.surely_has(lines, count):
                return Offer(free, min(free, count))
        own, kept = reservations.divide(lines, count, self._pending)
        highest = min(kept, counts.rules.reserved_of_any_version(self._feature))
        spare = self._free - kept
        if of_version is not None:
            spare = min(spare, of_version - highest)
        return Offer(free, min(free, max(own, spare)), highest)

    def _free_for(self, version: str) -> int | None:
        """Count the free seats of the lines that cover a version; None if all lines cover it.

        A holder whose version is above that of a line can only use higher lines. So for each line
        that is too old, the seats above it are counted against the holders above it, and the least
        result holds. Holders of older versions are left out, since they can make way.
        """
        asked = version_key(version)
        above = 0
        found = []
        for older in sorted(self._by_version, reverse=True):
            if older < asked and older in self._versions:
                found.append(above)
            above += self._by_version[older]
        return min(found, default=None)

    def _count(self, version: str, lines: ReserveLines, seats: int) -> None:
        """Count further seats as held, or as free if ``seats`` is negative."""
        self._free -= seats
        if len(self._versions) > 1:
            self._by_version[version_key(version)] -= seats
        if lines:
            self._pending[lines] += seats

    def _lines_of(self, holder: Holder) -> ReserveLines:
        return self._counts.rules.kind(self._feature, holder).reserves if self._counts else ()
