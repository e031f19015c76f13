"""Count how many seats of a pool a checkout may take, given the license, RESERVE and the queue.

A free seat number is not enough for a grant. After a line has expired or shrunk, or a new license
has renumbered the seats, holders keep numbers of lines that do not fit them. The free numbers of
their own lines would then let use exceed the license. So this module counts, and `seat_choice`
picks the numbers afterwards.

There is one count (`FreeSeats._spare`): the holders that can use only certain lines must not
outnumber the seats of those lines. A holder is kept from a line by its version, and a loan also by
a lack of BORROW.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from palclient.licenses.versions import version_key
from palserver.licensing.option_rules import Holder
from palserver.licensing.reservations import ReserveLines
from palserver.licensing.seat_counts import SeatCounts
from palserver.licensing.sharing import Groups
from palserver.model.license_lines import Span, count_seats
from palserver.model.occupancy import Use
from palserver.model.requests import Checkout
from palserver.model.seats import Grant, Table, grant_of

_Version = tuple[int, ...]
_BELOW_ALL: _Version = ()


class Offer(NamedTuple):
    """How many seats a pool has for one checkout.

    Attributes:
        free: The free seats for its version; for a loan, those that may be borrowed.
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
        groups: Groups,
        feature: str,
        licensed: Sequence[Span],
        counts: SeatCounts | None,
        *,
        own: Sequence[int] = (),
    ) -> None:
        self._feature = feature
        self._groups = groups
        self._licensed = licensed
        self._counts = counts if counts and counts.rules.reservations(feature) else None
        self._free = count_seats(licensed) - table.in_use(feature)
        self._pending = Counter[ReserveLines]()
        self._versions = {version_key(span.line.version) for span in licensed}
        lends = {bool(span.line.borrow_s) for span in licensed}
        self._lends_in_part = len(lends) > 1
        # If all lines fit everybody, the total decides.
        is_uniform = len(self._versions) < 2 and not self._lends_in_part
        self._uses = Counter[Use]() if is_uniform else groups.uses(feature)
        for seat in filter(None, [table.seat(feature, index) for index in own]):
            grant = grant_of(seat)
            self._count({grant.use: 1}, self._lines_of(grant.client), -1)

    def promise(self, request: Checkout, seats: int) -> None:
        """Count seats as held that a checkout further ahead in the queue will take."""
        use = request.version, bool(request.for_s)
        self._count({use: seats}, self._lines_of(request.client), 1)

    def release(self, owner: Grant) -> None:
        """Count the seats of a checkout and its guests as free: the next offer takes them over."""
        self._count(self._groups.uses_of(owner), (), -1)

    def fits_version(self, request: Checkout, kept: int) -> bool:
        """Whether the lines for a checkout's version have its seats, beside ``kept`` ones."""
        of_version = self._free_for(request.version)
        if of_version is not None and of_version - kept < request.count:
            return False
        return self._free_beside_loans(request) >= request.count

    def offer(self, request: Checkout) -> Offer:
        """Count the seats for a checkout. A reservation keeps a seat of the highest version."""
        of_version = self._free_for(request.version)
        counts = self._counts
        free = self._free_beside_loans(request)
        if of_version is not None:
            free = min(free, of_version)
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
        # A pool that has only a size is for every version. Its stand-in line has no seats.
        if not any(span.line.seats for span in self._licensed):
            return None
        asked = version_key(version)
        return min((self._spare(old, old) for old in self._versions if old < asked), default=None)

    def _free_beside_loans(self, request: Checkout) -> int:
        """Count the free seats, given that loans need lines with BORROW.

        A loan of an old version cannot make way to a line without BORROW. So it also counts
        against the higher lines, unless older lines can lend its seat.
        """
        if not self._lends_in_part or not (request.for_s or any(lent for _, lent in self._uses)):
            return self._free
        lines = [span.line for span in self._licensed]
        lending = {_BELOW_ALL, *(version_key(line.version) for line in lines if line.borrow_s)}
        others = {version_key(line.version) for line in lines if not line.borrow_s}
        asked = version_key(request.version)
        found = [
            self._spare(leases, loans)
            for leases in others
            for loans in lending
            if loans < leases and asked > (loans if request.for_s else leases)
        ]
        # Loans that a new license could not lend must not keep leases from the higher versions.
        excess = 0 if request.for_s else max(0, *(-self._spare(None, loans) for loans in lending))
        return min([self._free, *(seats + excess for seats in found)])

    def _spare(self, leases: _Version | None, loans: _Version) -> int:
        """Count the seats that the leases and the loans above these versions leave of their lines.

        With None, no leases are counted. The result is negative if the holders exceed their lines.
        """

        def is_above(version: str, *, is_loan: bool) -> bool:
            floor = loans if is_loan else leases
            return floor is not None and version_key(version) > floor

        spans = [e for e in self._licensed if is_above(e.line.version, is_loan=e.line.borrow_s > 0)]
        held = sum(
            n for (version, lent), n in self._uses.items() if is_above(version, is_loan=lent)
        )
        return count_seats(spans, self._licensed) - held

    def _count(self, uses: Mapping[Use, int], lines: ReserveLines, sign: int) -> None:
        """Count further seats as held, or as free if ``sign`` is negative."""
        for use, seats in uses.items():
            self._free -= sign * seats
            self._uses[use] += sign * seats
            if lines:
                self._pending[lines] += sign * seats

    def _lines_of(self, holder: Holder) -> ReserveLines:
        return self._counts.rules.kind(self._feature, holder).reserves if self._counts else ()
