"""Count the seats available to a checkout, given the license, RESERVE rules and the queue.

Counting free indexes is not enough. Suppose that two users hold the only two seats for version 2.0,
and a new license file renumbers the seats so that their indexes now belong to a 1.0 line. The 2.0
indexes look free, but granting them would let four users run 2.0. This module therefore counts
holders by the version they run, and leaves the choice of indexes to `seat_selector`.

Some holders can only use certain license lines: version 2.0 needs a line for 2.0 or later, and a
borrowed seat needs a line with BORROW. They must never outnumber the seats on those lines.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from palclient.licenses.versions import version_key
from palserver.licensing.rules.option_rules import Holder
from palserver.licensing.rules.reservations import ReserveLines
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import SharingGroupIndex
from palserver.model.license_lines import SeatSpan, count_seats, covers_version
from palserver.model.occupancy import SeatRequirement
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant, SeatTable, require_grant

_VersionKey = tuple[int, ...]
_BELOW_ALL_VERSIONS: _VersionKey = ()


class SeatAvailability(NamedTuple):
    """The number of seats that a pool can offer to one checkout.

    Attributes:
        free: Free seats that cover the requested version and, if needed, allow borrowing.
        allowed: How many of those are not reserved for others. May be capped at the requested
            count.
        reserved_for_others: Seats of the pool's highest version that must stay free for unused
            reservations, whose users may request any version.
    """

    free: int
    allowed: int
    reserved_for_others: int = 0


class FreeSeatCounter:
    """Counts a pool's free seats for a single allocation, without changing the seat table."""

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
        """Take a snapshot of a feature's usage, from which to compute one client's free seats.

        ``licensed`` has the seat ranges of the valid license lines. ``reusable_indexes`` are seats
        kept for this client after an earlier check-in (LINGER), which count as free for it.
        """
        self._feature = feature
        self._groups = groups
        self._licensed = licensed
        self._total_free = count_seats(licensed) - table.seats_in_use(feature)

        # Usage per RESERVE rule, if there are any, and our tentative changes to it.
        self._reservation_counts = (
            counts if counts and counts.rules.reserve_rules(feature) else None
        )
        self._simulated_reservation_usage = Counter[ReserveLines]()

        # Usage per version only matters if the seats are not all interchangeable.
        self._versions = {version_key(span.line.version) for span in licensed}
        self._is_partly_borrowable = len({bool(span.line.max_borrow_s) for span in licensed}) > 1
        if len(self._versions) > 1 or self._is_partly_borrowable:
            self._held_by_version = groups.pool_usage_by_version(feature)
        else:
            self._held_by_version = Counter[SeatRequirement]()
        # Cache the versions that every seat covers, which are looked up for each queued checkout.
        self._unrestricted_versions: set[str] = set()

        for index in reusable_indexes:
            if seat := table.get_seat(feature, index):
                grant = require_grant(seat)
                reservation_ids = self._matching_reservations(grant.holder_with_metadata)
                self._simulate_usage({grant.requirement: 1}, reservation_ids, sign=-1)

    @property
    def is_full(self) -> bool:
        """Whether every seat is held or set aside."""
        return self._total_free <= 0

    def set_aside_for_queue(self, queue: Iterable[Checkout], request: Checkout) -> SeatAvailability:
        """Set seats aside until too few are left for ``request``, and return its availability."""
        for queued in queue:
            if self.set_aside_available(queued):
                available = self.get_availability(request)
                if available.allowed < request.count:
                    return available
        return self.get_availability(request)

    def set_aside_available(self, queued: Checkout) -> bool:
        """Set aside the free seats that a queued checkout may claim; return whether it has any."""
        seats = self.count_claimable(queued)
        if seats:
            self.set_aside(queued, seats)
        return bool(seats)

    def count_claimable(self, queued: Checkout) -> int:
        """Count the free seats that a queued checkout may claim."""
        available = self.get_availability(queued)
        blocked_by_reserve = available.allowed < queued.count <= available.free
        return 0 if blocked_by_reserve else max(0, min(queued.count, available.allowed))

    def set_aside(self, request: Checkout, seats: int) -> None:
        """Count ``seats`` more seats as held, on behalf of the queued ``request``."""
        requirement = request.version, bool(request.for_s)
        self._simulate_usage({requirement: seats}, self._matching_reservations(request.client), 1)

    def count_as_free(self, owner: SeatGrant) -> None:
        """Count the seats of ``owner`` as free, because the new checkout takes them over."""
        self._simulate_usage(self._groups.group_usage_by_version(owner), (), -1)

    def has_seats_for_version(self, request: Checkout, reserved_for_others: int) -> bool:
        """Whether enough unreserved seats cover the version and, if needed, allow borrowing."""
        free = self._count_free_for_version(request.version)
        if free is not None and free - reserved_for_others < request.count:
            return False
        return self._count_free_within_borrow_limits(request) >= request.count

    def get_availability(self, request: Checkout) -> SeatAvailability:
        """Count the free seats that suit a checkout, and how many of them it is allowed to take.

        For example, if 5 suitable seats are free but 2 are reserved for others, it may take 3.
        """
        free_for_version = self._count_free_for_version(request.version)
        free = self._count_free_within_borrow_limits(request)
        if free_for_version is not None:
            free = min(free, free_for_version)
        if self._reservation_counts is None or free <= 0:
            return SeatAvailability(free, free)  # No reservations, or no seats to apply them to.
        return self._apply_reservations(request, self._reservation_counts, free, free_for_version)

    def exceeds_unreserved_seats(self, request: Checkout) -> bool:
        """Whether others' reservations leave too few seats, both now and in an empty pool."""
        counts = self._reservation_counts
        if counts is None:
            return False
        reservations = counts.reservations(self._feature)
        for_client = reservations.count_reserved(self._matching_reservations(request.client))
        if for_client >= request.count:
            return False
        for_others = reservations.total - for_client
        limit = count_seats(self._licensed) - for_others
        if len(self._versions) > 1:
            spans = [span for span in self._licensed if covers_version(span.line, request.version)]
            any_version = counts.rules.count_reserved_for_any_version(self._feature)
            limit = min(limit, count_seats(spans, self._licensed) - min(for_others, any_version))
        # An owner who runs an old version leaves more new seats than an unused reservation does.
        return limit < request.count and self.get_availability(request).allowed < request.count

    def _apply_reservations(
        self, request: Checkout, counts: HeldSeatCounts, free: int, free_for_version: int | None
    ) -> SeatAvailability:
        """Work out how many ``free`` seats a client may take without using others' reservations.

        ``free_for_version`` is the number of seats new enough for the request, or None if all are.
        """
        reservations = counts.reservations(self._feature)
        reservation_ids = self._matching_reservations(request.client)
        if len(self._versions) == 1 and not self._simulated_reservation_usage:
            # Fast path: skip matching holders to reservations if the request fits regardless.
            fits_unreserved = free - reservations.total >= request.count
            if fits_unreserved or reservations.is_guaranteed(reservation_ids, request.count):
                return SeatAvailability(free, min(free, request.count))

        reserved_for_client, still_reserved = reservations.preview_checkout(
            reservation_ids, request.count, self._simulated_reservation_usage
        )
        # Users whose reservation names no version may ask for the highest, so keep that free.
        reserved_any_version = counts.rules.count_reserved_for_any_version(self._feature)
        reserved_highest_version = min(still_reserved, reserved_any_version)
        not_reserved_for_others = self._total_free - still_reserved
        if free_for_version is not None:
            not_reserved_for_others = min(
                not_reserved_for_others, free_for_version - reserved_highest_version
            )
        allowed = min(free, max(reserved_for_client, not_reserved_for_others))
        return SeatAvailability(free, allowed, reserved_highest_version)

    def _count_free_for_version(self, version: str) -> int | None:
        """Count how many more users can run ``version``; None if the version is no restriction.

        A seat runs its own version or any older one. With five 1.0 seats and two 2.0 seats, only
        two users can run anything newer than 1.0. If one already does, the result for 2.0 is 1.
        """
        if version in self._unrestricted_versions:
            return None
        if not any(span.line.seats for span in self._licensed):
            return None  # The seats were configured without a license file, so have no version.
        requested = version_key(version)
        limits = (
            self._spare_seats_above_version(lease_floor=older, borrow_floor=older)
            for older in self._versions
            if older < requested
        )
        free = min(limits, default=None)
        if free is None:
            self._unrestricted_versions.add(version)
        return free

    def _count_free_within_borrow_limits(self, request: Checkout) -> int:
        """Count the seats available to a checkout when only some license lines allow borrowing.

        Borrowers are confined to those lines, where they can crowd out newer versions. For example,
        a pool has five 1.0 seats, and two 2.0 seats that allow borrowing. Two borrowers of 1.0
        occupy both 2.0 seats, so none is available for 2.0 although five seats are free.
        """
        if not self._is_partly_borrowable:
            return self._total_free
        is_borrow = bool(request.for_s)
        if not is_borrow and not any(is_borrowed for _, is_borrowed in self._held_by_version):
            return self._total_free
        lines = [span.line for span in self._licensed]
        lease_floors = {version_key(line.version) for line in lines if not line.max_borrow_s}
        borrow_floors = {version_key(line.version) for line in lines if line.max_borrow_s}
        borrow_floors.add(_BELOW_ALL_VERSIONS)

        # A new license may allow fewer borrowed seats than are already out. That excess must not
        # reduce the seats available to leases.
        excess = 0
        if not is_borrow:
            excess = max(
                0, *(-self._spare_seats_above_version(None, floor) for floor in borrow_floors)
            )

        # Each pair of version floors is a capacity constraint: the holders above the floors must
        # fit on the seats above them. The tightest constraint that includes this request applies.
        requested = version_key(request.version)
        free = self._total_free
        for lease_floor in lease_floors:
            for borrow_floor in borrow_floors:
                request_floor = borrow_floor if is_borrow else lease_floor
                if borrow_floor < lease_floor and requested > request_floor:
                    free = min(
                        free, self._spare_seats_above_version(lease_floor, borrow_floor) + excess
                    )
        return free

    def _spare_seats_above_version(
        self, lease_floor: _VersionKey | None, borrow_floor: _VersionKey
    ) -> int:
        """Return licensed seats minus used seats, counting only versions newer than a floor.

        Newer versions cannot run on older seats, so this limits how many more of them can start.
        For example, with three 2.0 seats and two users of 2.0, a floor of 1.0 gives 1.

        Only some seats can be borrowed for offline use, so those seats and their borrowers have a
        separate floor. Pass ``lease_floor=None`` to count only them.
        """

        def is_above(version: str, *, for_borrowing: bool) -> bool:
            floor = borrow_floor if for_borrowing else lease_floor
            return floor is not None and version_key(version) > floor

        spans = [
            span
            for span in self._licensed
            if is_above(span.line.version, for_borrowing=span.line.max_borrow_s > 0)
        ]
        held = sum(
            seats
            for (version, is_borrowed), seats in self._held_by_version.items()
            if is_above(version, for_borrowing=is_borrowed)
        )
        return count_seats(spans, pool=self._licensed) - held

    def _simulate_usage(
        self, usage: Mapping[SeatRequirement, int], reservation_ids: ReserveLines, sign: int
    ) -> None:
        """Pretend that a client took (``sign=1``) or released (``sign=-1``) some seats.

        This shows what would be left after serving a queued checkout, for example. ``usage`` maps
        ``(version, is_borrowed)`` to a seat count. ``reservation_ids`` are the client's seat
        reservations, if it has any.
        """
        for requirement, seats in usage.items():
            self._total_free -= sign * seats
            self._held_by_version[requirement] += sign * seats
            if reservation_ids:
                self._simulated_reservation_usage[reservation_ids] += sign * seats

    def _matching_reservations(self, holder: Holder) -> ReserveLines:
        if not self._reservation_counts:
            return ()
        return self._reservation_counts.rules.get_quotas(self._feature, holder).reserve_lines
