"""Count how many seats of a pool a checkout may take, given the license, RESERVE and the queue.

Counting the free seat numbers is not enough. Suppose that a license has 2 seats for version 2.0,
and two users run 2.0. A new license file renumbers the seats, so that these users now hold numbers
of a line for 1.0. The two numbers for 2.0 look free, but granting them would let four users run
2.0. So this module counts holders by the version that they run, and `seat_choice` picks the numbers
afterwards.

Some holders can use only certain license lines: a user of 2.0 needs a line for 2.0 or higher, and a
loan needs a line with BORROW. Such holders must never outnumber the seats of those lines.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from palclient.licenses.versions import version_key
from palserver.licensing.rules.option_rules import Holder
from palserver.licensing.rules.reservations import ReserveLines
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import SharingGroupIndex
from palserver.model.license_lines import SeatSpan, count_seats
from palserver.model.occupancy import SeatRequirement
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant, SeatTable, require_grant

_VersionKey = tuple[int, ...]
_BELOW_ALL_VERSIONS: _VersionKey = ()


class SeatAvailability(NamedTuple):
    """How many free seats a pool has for one checkout.

    Attributes:
        free: How many free seats cover the checkout's version. For a loan, only seats of lines with
            BORROW count.
        allowed: How many of the ``free`` seats the checkout may take; RESERVE keeps the rest for
            others. If the checkout may take all that it asked for, this can be just that number.
        kept: How many seats of the pool's highest version must stay free for unused reservations. A
            user with a reservation may ask for any version, so lower versions would not do.
    """

    free: int
    allowed: int
    reserved_for_others: int = 0


class FreeSeatCounter:
    """Counts the free seats of one pool while one checkout is decided. Changes no record.

    Args:
        licensed: The feature's license lines that are valid now, with their seat numbers.
        own: The numbers of the seats that linger for the client that asks. They are taken, but
            count as free for this client.
    """

    def __init__(
        self,
        table: SeatTable,
        groups: SharingGroupIndex,
        feature: str,
        licensed: Sequence[SeatSpan],
        counts: HeldSeatCounts | None,
        *,
        reusable_indexes: Sequence[int] = (),
    ) -> None:
        self._feature = feature
        self._groups = groups
        self._licensed = licensed
        self._counts = counts if counts and counts.rules.reserve_rules(feature) else None
        self._total_free = count_seats(licensed) - table.seats_in_use(feature)
        self._pending_reserved = Counter[ReserveLines]()
        self._versions = {version_key(span.line.version) for span in licensed}
        lends = {bool(span.line.max_borrow_s) for span in licensed}
        self._is_partly_borrowable = len(lends) > 1
        # If all lines fit everybody, the total decides.
        is_uniform = len(self._versions) < 2 and not self._is_partly_borrowable
        self._held_by_version = (
            Counter[SeatRequirement]() if is_uniform else groups.pool_usage_by_version(feature)
        )
        for seat in filter(None, [table.get_seat(feature, index) for index in reusable_indexes]):
            grant = require_grant(seat)
            self._adjust_held(
                {grant.requirement: 1}, self._matching_reserve_lines(grant.holder_with_metadata), -1
            )

    def set_aside(self, request: Checkout, seats: int) -> None:
        """Count ``seats`` more seats as held, to set them aside for the queued ``request``."""
        use = request.version, bool(request.for_s)
        self._adjust_held({use: seats}, self._matching_reserve_lines(request.client), 1)

    def count_as_free(self, owner: SeatGrant) -> None:
        """Count the seats of ``owner`` as free from now on: a new checkout takes them over."""
        self._adjust_held(self._groups.group_usage_by_version(owner), (), -1)

    def has_seats_for_version(self, request: Checkout, reserved_for_others: int) -> bool:
        """Whether enough free seats cover the version that ``request`` asks for.

        For a loan, only seats of license lines with BORROW count. ``kept`` is the number of seats
        of the pool's highest version that are reserved for others, and so are not available.
        """
        of_version = self._count_free_for_version(request.version)
        if of_version is not None and of_version - reserved_for_others < request.count:
            return False
        return self._count_free_given_borrowing(request) >= request.count

    def get_availability(self, request: Checkout) -> SeatAvailability:
        """Count the free seats that fit a checkout, and how many of them RESERVE leaves to it.

        Each unused reservation is assumed to need a seat of the pool's highest version. The server
        cannot know which version the user of the reservation will ask for.
        """
        of_version = self._count_free_for_version(request.version)
        counts = self._counts
        free = self._count_free_given_borrowing(request)
        if of_version is not None:
            free = min(free, of_version)
        if counts is None or free <= 0:
            return SeatAvailability(free, free)
        reservations = counts.reservations(self._feature)
        count = request.count
        lines = self._matching_reserve_lines(request.client)
        if len(self._versions) == 1 and not self._pending_reserved:
            # Placing each holder on a RESERVE line takes longer with more holders. Skip that if the
            # seats suffice however the holders are placed.
            is_spare = free - reservations.total >= count
            if is_spare or reservations.is_guaranteed(lines, count):
                return SeatAvailability(free, min(free, count))
        own, kept = reservations.preview_checkout(lines, count, self._pending_reserved)
        highest = min(kept, counts.rules.count_reserved_for_any_version(self._feature))
        spare = self._total_free - kept
        if of_version is not None:
            spare = min(spare, of_version - highest)
        return SeatAvailability(free, min(free, max(own, spare)), highest)

    def _count_free_for_version(self, version: str) -> int | None:
        """Count the seats left for a checkout of ``version``; None if all license lines cover it.

        A seat counts as left if its holder runs an older version and could be moved to an older
        line. For example, a pool has 5 seats for 1.0 and 2 seats for 2.0. One seat for 2.0 is held
        by a user of 2.0, and the other by a user of 1.0. The result for 2.0 is 1.
        """
        # A pool that has only a size is for every version. Its stand-in line has no seats.
        if not any(span.line.seats for span in self._licensed):
            return None
        asked = version_key(version)
        # Each licensed version below the requested one gives a count: the seats for versions above
        # it, minus the holders who run versions above it. The smallest count decides.
        return min(
            (self._count_unused_above(old, old) for old in self._versions if old < asked),
            default=None,
        )

    def _count_free_given_borrowing(self, request: Checkout) -> int:
        """Count the seats left for a checkout, given that loans can use only lines with BORROW.

        For example, a pool has 5 seats for 1.0 without BORROW, and 2 seats for 2.0 with BORROW. Two
        loans of 1.0 hold both seats for 2.0, and cannot move to the other line. So the result for a
        checkout of 2.0 is 0, although 5 seats are free.
        """
        if not self._is_partly_borrowable or not (
            request.for_s or any(lent for _, lent in self._held_by_version)
        ):
            return self._total_free
        lines = [span.line for span in self._licensed]
        lending = {
            _BELOW_ALL_VERSIONS,
            *(version_key(line.version) for line in lines if line.max_borrow_s),
        }
        others = {version_key(line.version) for line in lines if not line.max_borrow_s}
        asked = version_key(request.version)
        found = [
            self._count_unused_above(leases, loans)
            for leases in others
            for loans in lending
            if loans < leases and asked > (loans if request.for_s else leases)
        ]
        # After a new license there may be more loans than seats with BORROW. These excess loans
        # must not keep leases from the seats of the higher versions.
        excess = (
            0
            if request.for_s
            else max(0, *(-self._count_unused_above(None, loans) for loans in lending))
        )
        return min([self._total_free, *(seats + excess for seats in found)])

    def _count_unused_above(self, leases: _VersionKey | None, loans: _VersionKey) -> int:
        """Count the seats licensed above a version, minus the seats held for versions above it.

        For example, a pool has 2 seats for 2.0, and 3 users run 2.0. If both arguments are version
        1.0, the result is 2 - 3 = -1.

        Args:
            leases: Lines without BORROW, and held leases, count if their version is above this
                version. With None, they do not count at all.
            loans: Lines with BORROW, and held loans, count if their version is above this version.
        """

        def is_above(version: str, *, is_loan: bool) -> bool:
            floor = loans if is_loan else leases
            return floor is not None and version_key(version) > floor

        spans = [
            e for e in self._licensed if is_above(e.line.version, is_loan=e.line.max_borrow_s > 0)
        ]
        held = sum(
            n
            for (version, lent), n in self._held_by_version.items()
            if is_above(version, is_loan=lent)
        )
        return count_seats(spans, self._licensed) - held

    def _adjust_held(
        self, uses: Mapping[SeatRequirement, int], lines: ReserveLines, sign: int
    ) -> None:
        """Count the seats in ``uses`` as held if ``sign`` is 1, or as free if it is -1.

        ``uses`` maps a pair ``(version, is borrowed)`` to a number of seats. ``lines`` are the
        RESERVE lines that apply to the holder of these seats.
        """
        for use, seats in uses.items():
            self._total_free -= sign * seats
            self._held_by_version[use] += sign * seats
            if lines:
                self._pending_reserved[lines] += sign * seats

    def _matching_reserve_lines(self, holder: Holder) -> ReserveLines:
        return (
            self._counts.rules.get_quotas(self._feature, holder).reserve_lines
            if self._counts
            else ()
        )
