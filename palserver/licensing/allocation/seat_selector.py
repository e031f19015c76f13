"""Pick the seat indexes for a checkout, once `free_seats` has found that there are enough.

A pool's license lines differ in version, expiry date and BORROW, and each has its own range of
indexes. A checkout takes the seats that are least useful to others (`sort_by_preference`). If all
of its eligible seats are held, other holders are *relocated*: for example, a user of version 1.0 is
moved from a 2.0 seat to a free 1.0 seat. This is invisible to that user's application.

*Overlapping orders* are purchase orders for the same feature that do not add up. Orders of 10 and 2
seats have 12 indexes, but a shared *capacity* of 10 seats at a time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice

from palclient.licenses.versions import version_key
from palserver.licensing.tracking.sharing import (
    MAX_REGROUPED_MEMBERS,
    SUITE_PREFIX,
    SharingGroupIndex,
    get_feature,
    get_suite,
    group_name,
    group_name_after_relocation,
)
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import (
    PoolLine,
    SeatSpan,
    covers_version,
    has_overlapping_orders,
    largest_order_size,
    lines_for_seats,
)
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant, SeatRecord, SeatTable, require_grant

SeatRelocation = tuple[SeatRecord, int]
"""One move of a holder: the record of the seat that it leaves, and the number of its new seat.

If nobody takes the seat that the holder leaves, a second `SeatRelocation` frees that seat. It consists of the
seat's record without a grant, and the seat's own number.
"""


def sort_by_preference(spans: list[SeatSpan], request: Checkout, wall_s: float) -> list[SeatSpan]:
    """Sort a pool's seat ranges into the order in which a checkout should use them.

    The goal is to keep the most widely usable seats free. The criteria, by priority, are:

    1. Regular seats before overdraft seats. A non-preferred overlapping order ranks with the
       overdraft if it lacks the overdraft's DUP_GROUP, because its seats cannot be shared that way.
    2. The lower ``sort=`` value.
    3. Among overlapping orders: the one that covers more of a requested borrow period, and then the
       preferred order.
    4. An order demoted by step 1 before the overdraft itself.
    5. The lower version.
    6. For a lease, the shorter BORROW limit, which leaves the other line for borrowers. For a
       borrow request, the line that covers more of the requested period.
    7. The earlier expiry date.

    For example, a lease of version 1.0 uses these six lines in reverse order:

    >>> from palserver.model.license_lines import all_spans
    >>> terms = {
    ...     "overdraft": {"version": "1.0", "is_overdraft": True},
    ...     "newer": {"version": "2.0"},
    ...     "borrowable": {"version": "1.0", "max_borrow_s": 3600},
    ...     "permanent": {"version": "1.0"},
    ...     "expiring": {"version": "1.0", "until_s": 86400},
    ...     "sort=1": {"version": "3.0", "sort": 1},
    ... }
    >>> spans = all_spans(PoolLine(source=name, seats=5, **terms[name]) for name in terms)
    >>> lease = Checkout(id="a", feature="DRAW", version="1.0", count=1, holder={})
    >>> [span.line.source for span in sort_by_preference(spans, lease, wall_s=0)]
    ['sort=1', 'expiring', 'permanent', 'borrowable', 'newer', 'overdraft']
    """
    if len(spans) < 2:
        return spans
    prefer_long_borrow = request.for_s and has_overlapping_orders(span.line for span in spans)
    overdraft_sharing_rules = {
        line.shared_by
        for line, seats in spans
        if seats and line.is_overdraft and not line.overlap_rank and line.shared_by is not None
    }

    def rank(span: SeatSpan) -> tuple[object, ...]:
        """Return a sort key that puts the seats least useful to other checkouts first."""
        line = span.line
        lending = borrow_shortfall_s(line, request, wall_s) if request.for_s else line.max_borrow_s
        among_rivals = lending if prefer_long_borrow else 0, bool(line.overlap_rank)
        version = version_key(line.version)
        # A user's programs can share an overdraft seat, but not the seat of a rival that lacks the
        # overdraft's DUP_GROUP.
        is_last = line.is_overdraft or bool(
            line.overlap_rank and overdraft_sharing_rules - {line.shared_by}
        )
        return is_last, line.sort, among_rivals, line.is_overdraft, version, lending, line.until_s

    return sorted(spans, key=rank)


def borrow_shortfall_s(line: PoolLine, request: Checkout, wall_s: float) -> float:
    """Return how much of the requested borrow period a license line cannot cover, in seconds.

    A 72-hour request is 48 hours short on a line that has ``BORROW=24`` or expires in 24 hours.
    """
    return max(0.0, request.for_s - min(line.max_borrow_s, line.until_s - wall_s))


def line_covers_grant(
    line: PoolLine,
    grant: SeatGrant,
    table: SeatTable,
    lines_by_feature: Mapping[str, Sequence[PoolLine]],
) -> bool:
    """Whether a license line covers the software version that the holder of ``grant`` runs.

    A grant for a suite (a product bundle) has no version, because the application runs one of the
    suite's components. In that case, check the version that the line licenses for that component.
    """
    if not grant.id.startswith(SUITE_PREFIX):
        return covers_version(line, grant.version)
    component = table.first_seat(grant.id.removeprefix(SUITE_PREFIX))
    return component is not None and any(
        each.source == line.source and covers_version(each, require_grant(component).version)
        for each in lines_by_feature.get(get_feature(component), ())
    )


@fast_dataclass
class _RelocationSearchState:
    """The tentative choices made while searching for one checkout's seats.

    Attributes:
        remaining_capacity: How many more seats each set of overlapping orders allows. Negative if
            too many are held, for example after the license has shrunk.
        vacated: Held seats to skip, because their holder is already being relocated or the new
            checkout takes them over.
        assigned: Free seats already given to the checkout or to relocated holders.
    """

    remaining_capacity: dict[str, int]
    vacated: set[int]
    assigned: set[int]


@fast_dataclass
class SeatSelector:
    """Picks the seat indexes for one checkout in one pool, relocating other holders if needed.

    Attributes:
        lines: The license lines of all pools, by feature.
        holder: The checkout's user, host and display. None for a borrow request, which never starts
            a sharing group.
        licensed: The seat ranges of the feature's currently valid license lines.
        eligible: The subset of ``licensed`` that the checkout may use, in order of preference.
        reusable_indexes: Held seats that count as free for this checkout: those that linger for its
            holder, or belong to the checkout it replaces or the group it joins.
        joined_group: The name of the group that the checkout joins, or "".
    """

    table: SeatTable
    groups: SharingGroupIndex
    lines: Mapping[str, Sequence[PoolLine]]
    feature: str
    holder: Mapping[str, object] | None
    licensed: Sequence[SeatSpan]
    eligible: Sequence[SeatSpan]
    reusable_indexes: Collection[int] = ()
    joined_group: str = ""

    def iter_free_seats(self, reserved: int = 0) -> Iterator[int]:
        """Yield the indexes of the free seats that the checkout may use, in order of preference.

        ``reserved`` seats of the highest version should stay free for other users' reservations, so
        they come last. For example, if seats 0 and 1 are for version 2.0 and seat 2 is for 1.0,
        ``reserved=1`` changes the order from 0, 1, 2 to 0, 2, 1.
        """
        table = self.table
        feature = self.feature
        if not reserved or len({span.line.version for span in self.eligible}) == 1:
            return chain(*[table.free_indexes(feature, span.seats) for span in self.eligible])
        spare = {}
        others = [span for span in self.licensed if span not in self.eligible]
        by_version = sorted([*self.eligible, *others], key=lambda s: version_key(s.line.version))
        for span in reversed(by_version):
            free = table.count_free(feature, span.seats)
            spare[span.seats], reserved = max(0, free - reserved), max(0, reserved - free)
        first = [
            islice(table.free_indexes(feature, s.seats), spare[s.seats]) for s in self.eligible
        ]
        last = [
            islice(table.free_indexes(feature, s.seats), spare[s.seats], None)
            for s in self.eligible
        ]
        return chain(*first, *last)

    def reusable_seats_in(self, spans: Iterable[SeatSpan]) -> list[int]:
        """Return the held seats in ``spans`` that this checkout is entitled to take over."""
        return [
            index
            for span in spans
            for index in sorted(self.reusable_indexes)
            if index in span.seats
        ]

    def select(
        self, candidates: Iterable[int], count: int
    ) -> tuple[list[int], list[SeatRelocation]] | None:
        """Pick ``count`` seats, and return their indexes and the relocations that they require.

        If there are too few free ``candidates``, other holders are relocated to seats that this
        checkout cannot use, such as those for an older version. Return None if that is not enough.
        """
        spare = self._count_overlap_capacity()
        indexes = list(
            islice(self._limit_to_capacity(spare, candidates) if spare else candidates, count)
        )
        moves: list[SeatRelocation] = []
        if len(indexes) < count:
            plan = _RelocationSearchState(
                remaining_capacity=spare, vacated=set(self.reusable_indexes), assigned=set(indexes)
            )
            for index, needed in islice(self._free_seats_by_relocation(plan), count - len(indexes)):
                indexes.append(index)
                moves += needed
        return (sorted(indexes), moves) if len(indexes) == count else None

    def _count_overlap_capacity(self) -> dict[str, int]:
        """Return how many more seats each group of overlapping purchase orders allows.

        Such orders do not add up; the largest sets the limit. For example, orders of 10 and 2 seats
        allow 10 at a time, so with 9 in use the remaining capacity is 1.
        """
        spare: dict[str, int] = {}
        for span in self.licensed:
            if rivalry := span.line.overlap_group:
                free = self.table.count_free(self.feature, span.seats) + len(
                    self.reusable_seats_in([span])
                )
                spare.setdefault(rivalry, largest_order_size(self.licensed, rivalry))
                spare[rivalry] -= len(span.seats) - free
        return spare

    def _limit_to_capacity(self, capacity: dict[str, int], free: Iterable[int]) -> Iterator[int]:
        """Yield the ``free`` seat indexes, skipping those that would exceed a shared seat limit.

        Overlapping purchase orders together allow only as many seats as the largest of them.
        ``capacity`` has the remaining seats per group of such orders, and is decremented in place.
        """
        for index in free:
            group = next(span.line.overlap_group for span in self.eligible if index in span.seats)
            if not group:
                yield index
            elif capacity[group] > 0:
                capacity[group] -= 1
                yield index

    def _free_seats_by_relocation(
        self, search: _RelocationSearchState
    ) -> Iterator[tuple[int, list[SeatRelocation]]]:
        """Yield ``(seat index, required moves)`` for seats obtainable by moving other holders."""
        for chained in self._iter_relocation_chains(self.eligible, set(self.eligible), search):
            yield chained[0][0].index, chained
        for span in self.eligible if search.remaining_capacity else ():
            for index in self._iter_unassigned_seats(span, search):
                if (moves := self._claim_capacity(span, set(self.eligible), search)) is None:
                    break
                search.assigned.add(index)
                yield index, moves

    def _iter_unassigned_seats(
        self, span: SeatSpan, search: _RelocationSearchState
    ) -> Iterator[int]:
        """Yield the free or reusable seats in ``span`` that the search has not assigned yet."""
        free = chain(
            self.reusable_seats_in([span]), self.table.free_indexes(self.feature, span.seats)
        )
        return (index for index in free if index not in search.assigned)

    def _claim_capacity(
        self, span: SeatSpan, visited: set[SeatSpan], search: _RelocationSearchState
    ) -> list[SeatRelocation] | None:
        """Count one more seat of ``span`` against the limit that overlapping orders share.

        For example, purchase orders for two 1.0 seats and one 2.0 seat allow only two seats at a
        time. If both 1.0 seats are held, the 2.0 seat is usable only after a holder has moved to an
        unrelated license line (one that is not in ``visited``).

        Return the required moves, usually an empty list, or None if too few holders can move.
        """
        rivalry = span.line.overlap_group
        if not rivalry:
            return []
        if search.remaining_capacity[rivalry] > 0:
            search.remaining_capacity[rivalry] -= 1
            return []
        orders = [each for each in self.licensed if each.line.overlap_group == rivalry]
        excess = 1 - search.remaining_capacity[rivalry]
        chains = list(
            islice(self._iter_relocation_chains(orders, visited | set(orders), search), excess)
        )
        if len(chains) < excess:
            return None
        search.remaining_capacity[rivalry] = 0
        # Nobody takes the seats that these holders leave, so they need records that free them.
        vacated = [chained[0][0] for chained in chains]
        return [*chain(*chains), *((replace(seat, grant=None), seat.index) for seat in vacated)]

    def _iter_relocation_chains(
        self, spans: Sequence[SeatSpan], visited: set[SeatSpan], search: _RelocationSearchState
    ) -> Iterator[list[SeatRelocation]]:
        """Yield chains of moves that each vacate one seat in ``spans``.

        This is a depth-first search for augmenting paths, as in bipartite matching. The first move
        takes the seat's holder to a license line not yet ``visited``. If that line is full, the
        next move takes one of its holders to a third line, and so on.

        For example, seats 0, 1 and 2 are for versions 1.0, 2.0 and 3.0. Seat 0 is free, Ann runs
        1.0 on seat 1, and Bob runs 2.0 on seat 2. To vacate seat 2 for a checkout of 3.0, Bob moves
        to seat 1 and Ann to seat 0.
        """
        others = [span for span in self.licensed if span not in visited]
        for to in others:
            movable = self._iter_relocatable_seats(spans, to.line, search.vacated)
            for index, seat in zip(self._iter_unassigned_seats(to, search), movable, strict=False):
                search.vacated.add(seat.index)
                if (moves := self._claim_capacity(to, visited, search)) is None:
                    search.vacated.remove(seat.index)
                    break
                search.assigned.add(index)
                yield [(seat, index), *moves]
        # A full line of a lower version can take a holder once one of its own holders has moved.
        highest = max(version_key(span.line.version) for span in spans)
        for to in others:
            if to not in visited and version_key(to.line.version) < highest:
                further = None
                for seat in self._iter_relocatable_seats(spans, to.line, search.vacated):
                    visited.add(to)
                    search.vacated.add(seat.index)
                    further = further or self._iter_relocation_chains([to], visited, search)
                    if (chained := next(further, None)) is None:
                        search.vacated.remove(seat.index)
                        break
                    yield [(seat, chained[0][0].index), *chained]

    def _iter_relocatable_seats(
        self, spans: Sequence[SeatSpan], target: PoolLine, vacated: Collection[int]
    ) -> Iterator[SeatRecord]:
        """Yield the held seats in ``spans`` whose holders can move to the license line ``target``.

        Seats in ``vacated`` are skipped, because their holders are already being moved.
        """
        for line, seats in spans:
            # Never move to a lower-priority line, or change the vendor data that the client sees.
            if target.sort > line.sort or target.vendor_string != line.vendor_string:
                continue
            for index in self.table.held_indexes(self.feature, seats.start):
                if index >= seats.stop:
                    break
                seat = self.table.get_seat(self.feature, index)
                if (
                    seat
                    and index not in vacated
                    and self._can_relocate(seat, line, target, vacated)
                ):
                    yield seat

    def _can_relocate(
        self, seat: SeatRecord, line: PoolLine, target: PoolLine, vacated: Collection[int]
    ) -> bool:
        """Whether the holder of ``seat`` can move from its license ``line`` to ``target``.

        The move must not take any rights from the holder or from those who share the seat.
        ``vacated`` has the seats whose holders are already being moved.
        """
        grant = require_grant(seat)
        is_unfit = not self._covers_grant(target, grant) or (
            grant.borrowed_until and not target.max_borrow_s
        )
        if is_unfit or target.suite != get_suite(self.table, grant):
            return False
        is_among_rivals = bool(line.overlap_group or target.overlap_group)
        if (target.suite or grant.id.startswith(SUITE_PREFIX)) and not is_among_rivals:
            return False
        # A checkout that joins a group takes over its seats, so it must not get them a second time.
        if grant.group and grant.group == self.joined_group:
            return False
        ends = grant.borrowed_until or grant.license_expires_at
        for sharer in map(require_grant, self.groups.members(grant.group)):
            if target.shared_by != line.shared_by or not self._covers_grant(target, sharer):
                return False
            # The sharers keep the seats when the owner's loan ends, so the line must last for them.
            ends = ends if is_among_rivals else max(ends, sharer.license_expires_at)
        if not grant.borrowed_until:
            if grant.group != group_name_after_relocation(
                self.feature, grant, target, self.lines[self.feature]
            ):
                is_small = self.groups.count_members(grant.group) <= MAX_REGROUPED_MEMBERS
                may_regroup = is_among_rivals or (is_small and target.shared_by == line.shared_by)
                if not (may_regroup and self._can_rename_group(grant, target, vacated)):
                    return False
            # The winner is used first and ends last. If its holders could not move to a line that
            # ends earlier, users of an old version would keep the users of an upgrade out.
            if is_among_rivals:
                return True
        return target.until_s >= min(ends, line.until_s)

    def _covers_grant(self, line: PoolLine, grant: SeatGrant) -> bool:
        return line_covers_grant(line, grant, self.table, self.lines)

    def _can_rename_group(
        self, owner: SeatGrant, target: PoolLine, vacated: Collection[int]
    ) -> bool:
        """Whether a seat-sharing group can safely take the name it would have on line ``target``.

        A group's name is derived from its license line and holder, so a move can change it. The new
        name must not collide with an existing group, the checkout being allocated, or another
        holder that is being moved (from the seats in ``vacated``).
        """
        held = self.groups.owner(owner.group)
        if not held or held.grant != owner:
            return False
        if owner.count > 1:
            # Under the new name, checkouts up to the version of ``to`` can join the group. So all
            # seats of the group must cover that version.
            indexes = sorted(seat.index for seat in self.table.seats_held_by(owner.id))
            lines = lines_for_seats(self.licensed, indexes)
            if not all(
                e.shared_by == target.shared_by and covers_version(e, target.version) for e in lines
            ):
                return False
        name = group_name(self.feature, target, owner.holder)
        moving = (self.table.get_seat(self.feature, index) for index in vacated)
        others = (seat.grant for seat in moving if seat and seat.grant and seat.grant != owner)
        holders = [e for e in (self.holder, *(grant.holder for grant in others)) if e is not None]
        return not name or (
            self.groups.owner(name) is None
            and all(group_name(self.feature, target, holder) != name for holder in holders)
        )
