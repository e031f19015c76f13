"""Pick the numbers of a checkout's seats, once `free_seats` has found that there are enough.

The license lines of a pool differ in version, end date and BORROW, and each line has its own range
of seat numbers. A checkout takes the seats that the fewest other checkouts could use
(`sort_by_preference`). If all seats that fit the checkout are held, other holders *make way*: the
server moves a user of version 1.0 from a seat for 2.0 to a free seat for 1.0. The program of that
user does not notice.

Rival orders have more seat numbers than may be held at a time. Orders of 10 and of 2 seats have 12
numbers, but give 10 seats. So a free number of such an order is taken only while fewer than 10 of
the 12 are held.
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
    """Sort the license lines of a pool into the order in which a checkout takes their seats.

    The aim is to leave free the seats that the most other checkouts could use. Two lines are
    compared by these steps, until one step tells them apart:

    1. Regular seats come before overdraft seats. As an exception, a rival ranks with the overdraft
       here if the overdraft has a DUP_GROUP that the rival lacks.
    2. The line with the lower ``sort=`` comes first.
    3. The winner of rival orders comes before its rivals. But for a loan from a pool with rivals,
       the line that can lend for more of the requested time comes first.
    4. A rival that step 1 has ranked with the overdraft comes before the overdraft.
    5. The lower version comes first.
    6. For a lease, the line with the shorter BORROW comes first, which leaves the other line for
       loans. For a loan, the line that can lend for more of the requested time comes first.
    7. The line that ends earlier comes first.

    For example, a lease of version 1.0 uses these six lines in the reverse of their order here:

    >>> from palserver.model.license_lines import all_spans
    >>> terms = {
    ...     "overdraft": {"version": "1.0", "is_overdraft": True},
    ...     "newer": {"version": "2.0"},
    ...     "lends": {"version": "1.0", "borrow_s": 3600},
    ...     "permanent": {"version": "1.0"},
    ...     "ends soon": {"version": "1.0", "until_s": 86400},
    ...     "sort=1": {"version": "3.0", "sort": 1},
    ... }
    >>> spans = all_spans(LicensedLine(source=name, seats=5, **terms[name]) for name in terms)
    >>> lease = Checkout(id="a", feature="DRAW", version="1.0", count=1, holder={})
    >>> [span.line.source for span in in_order_of_use(spans, lease, wall_s=0)]
    ['sort=1', 'ends soon', 'permanent', 'lends', 'newer', 'overdraft']
    """
    if len(spans) < 2:
        return spans
    is_loan_among_rivals = request.for_s and has_overlapping_orders(span.line for span in spans)
    shared_overdraft = {
        line.shared_by
        for line, seats in spans
        if seats and line.is_overdraft and not line.overlap_rank and line.shared_by is not None
    }

    def rank(span: SeatSpan) -> tuple[object, ...]:
        line = span.line
        lending = borrow_shortfall_s(line, request, wall_s) if request.for_s else line.max_borrow_s
        among_rivals = lending if is_loan_among_rivals else 0, bool(line.overlap_rank)
        version = version_key(line.version)
        # A user's programs can share an overdraft seat, but not the seat of a rival that lacks the
        # overdraft's DUP_GROUP.
        is_last = line.is_overdraft or bool(
            line.overlap_rank and shared_overdraft - {line.shared_by}
        )
        return is_last, line.sort, among_rivals, line.is_overdraft, version, lending, line.until_s

    return sorted(spans, key=rank)


def borrow_shortfall_s(line: PoolLine, request: Checkout, wall_s: float) -> float:
    """Return by how many seconds a loan from this license line would be shorter than requested.

    A request for 72 hours falls short by 48 hours on a line with ``BORROW=24``, and also on a line
    that ends in 24 hours.
    """
    return max(0.0, request.for_s - min(line.max_borrow_s, line.until_s - wall_s))


def line_covers_grant(
    line: PoolLine, grant: SeatGrant, table: SeatTable, lines: Mapping[str, Sequence[PoolLine]]
) -> bool:
    """Whether a license ``line`` covers the version that the checkout ``grant`` runs.

    A grant for the seat of a suite has no version, because the program runs a component of the
    suite. In that case ``line`` is a line of the suite, and must license that component in the
    version that the program runs. ``lines`` has the license lines of all pools, by feature.
    """
    if not grant.id.startswith(SUITE_PREFIX):
        return covers_version(line, grant.version)
    component = table.first_seat(grant.id.removeprefix(SUITE_PREFIX))
    return component is not None and any(
        each.source == line.source and covers_version(each, require_grant(component).version)
        for each in lines.get(get_feature(component), ())
    )


@fast_dataclass
class _RelocationSearchState:
    """What the search for the seats of one checkout has decided so far.

    Attributes:
        spare: Rival orders share one limit of seats. This has, for each such limit, how many more
            seats it allows. It is negative when too many are held, as after a smaller license.
        left: The numbers of the held seats that the search must skip when it looks for a holder to
            move. Such a holder is being moved already, or the new checkout takes over its seat.
        filled: The numbers of the free seats that have been given to the checkout, or to holders
            who make way.
    """

    remaining_capacity: dict[str, int]
    vacated: set[int]
    assigned: set[int]


@fast_dataclass
class SeatSelector:
    """Picks the seat numbers for one checkout in one pool, and the holders who must make way.

    Attributes:
        lines: The license lines of all pools.
        holder: The user, host and display of the checkout. It is None for a loan, since a loan
            starts no group that shares seats.
        licensed: The feature's license lines that are valid now, with their seat numbers.
        fitting: The lines in ``licensed`` whose seats the checkout may take, the preferred line
            first.
        own: The numbers of held seats that count as free for this checkout. They are seats that
            linger for its holder, seats of the checkout that it replaces, or seats of the group
            that it joins.
        joined: The name of the group that the checkout joins, or empty.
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
        """Yield the numbers of the free seats that fit the checkout, the preferred seats first.

        ``kept`` is how many free seats of the highest version are needed for reservations. These
        seats are yielded last. For example, seats 0 and 1 are for version 2.0, seat 2 is for 1.0,
        and the preferred order is 0, 1, 2. With ``kept=1`` the order is 0, 2, 1.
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
        """Return the seats of ``spans`` that the checkout may take although they are held.

        Examples are seats that linger for its user, and seats of the lease that it replaces.
        """
        return [
            index
            for span in spans
            for index in sorted(self.reusable_indexes)
            if index in span.seats
        ]

    def select(
        self, free: Iterable[int], count: int
    ) -> tuple[list[int], list[SeatRelocation]] | None:
        """Pick ``count`` seats; return their numbers, and the moves of holders that are needed.

        Seats are picked from ``free`` first. If these are too few, other holders are moved to other
        license lines to free more seats. The result is None if there are too few seats even then.
        """
        spare = self._count_overlap_capacity()
        indexes = list(islice(self._limit_to_capacity(spare, free) if spare else free, count))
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
        """Count, for each set of rival orders, how many more of its seats may be held now.

        For example, rival orders of 10 and of 2 seats allow 10 seats at a time. If 9 are held, the
        count is 1.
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

    def _limit_to_capacity(self, spare: dict[str, int], free: Iterable[int]) -> Iterator[int]:
        """Yield the seat numbers in ``free``, as far as the joint limit of rival orders allows.

        Rival orders together allow only as many seats as the largest of them has. ``spare`` says
        for each set of rival orders how many more seats it allows. Each yielded seat lowers the
        number of its set by one, and at 0 the further seats of that set are skipped.
        """
        for index in free:
            rivalry = next(span.line.overlap_group for span in self.eligible if index in span.seats)
            if not rivalry:
                yield index
            elif spare[rivalry] > 0:
                spare[rivalry] -= 1
                yield index

    def _free_seats_by_relocation(
        self, plan: _RelocationSearchState
    ) -> Iterator[tuple[int, list[SeatRelocation]]]:
        """Yield the seats that the checkout can get if other holders move, each with those moves.

        Held seats come first: their holder moves to another license line, and the checkout takes
        the seat.

        Free seats of rival orders come next. Such a seat cannot be taken while the orders are at
        their joint limit of seats. So one holder of these orders moves to an unrelated line, such
        as an add-on.
        """
        for chained in self._iter_relocation_chains(self.eligible, set(self.eligible), plan):
            yield chained[0][0].index, chained
        for span in self.eligible if plan.remaining_capacity else ():
            for index in self._iter_unassigned_seats(span, plan):
                if (moves := self._claim_capacity(span, set(self.eligible), plan)) is None:
                    break
                plan.assigned.add(index)
                yield index, moves

    def _iter_unassigned_seats(self, span: SeatSpan, plan: _RelocationSearchState) -> Iterator[int]:
        """Yield the free seats of a license line that ``plan`` has not given to anybody yet."""
        free = chain(
            self.reusable_seats_in([span]), self.table.free_indexes(self.feature, span.seats)
        )
        return (index for index in free if index not in plan.assigned)

    def _claim_capacity(
        self, span: SeatSpan, seen: set[SeatSpan], plan: _RelocationSearchState
    ) -> list[SeatRelocation] | None:
        """Return the moves of holders that are needed before a free seat of ``span`` can be taken.

        Usually none are needed, and the list is empty. But ``span`` may belong to rival orders that
        are at their joint limit of seats. A holder of these orders must then move to an unrelated
        line, which must not be in ``seen``. The result is None if no holder can move.

        For example, rival orders have 2 seats for 1.0 and 1 seat for 2.0, so they allow 2 seats at
        a time. Both seats for 1.0 are held. A checkout gets the free seat for 2.0 only after one of
        the two holders has moved to the seat of an add-on.
        """
        rivalry = span.line.overlap_group
        if not rivalry:
            return []
        if plan.remaining_capacity[rivalry] > 0:
            plan.remaining_capacity[rivalry] -= 1
            return []
        orders = [each for each in self.licensed if each.line.overlap_group == rivalry]
        excess = 1 - plan.remaining_capacity[rivalry]
        chains = list(
            islice(self._iter_relocation_chains(orders, seen | set(orders), plan), excess)
        )
        if len(chains) < excess:
            return None
        plan.remaining_capacity[rivalry] = 0
        # Nobody takes the seats that these holders leave, so they need records that free them.
        vacated = [chained[0][0] for chained in chains]
        return [*chain(*chains), *((replace(seat, grant=None), seat.index) for seat in vacated)]

    def _iter_relocation_chains(
        self, spans: Sequence[SeatSpan], seen: set[SeatSpan], plan: _RelocationSearchState
    ) -> Iterator[list[SeatRelocation]]:
        """Yield ways to free a seat of ``spans``, each as a list of moves of holders.

        The first move of a list takes the holder of that seat to another license line. If that line
        is full, the next move takes one of its holders to a third line, and so on. No holder moves
        to a line in ``seen``, which ends the recursion.

        For example, seat 0 is for version 1.0, seat 1 for 2.0 and seat 2 for 3.0. Seat 0 is free,
        ann runs 1.0 on seat 1, and bob runs 2.0 on seat 2. A checkout of 3.0 needs seat 2, but bob
        cannot use seat 0. So the list has two moves: bob to seat 1, and ann to seat 0.
        """
        others = [span for span in self.licensed if span not in seen]
        for to in others:
            movable = self._iter_relocatable_seats(spans, to.line, plan.vacated)
            for index, seat in zip(self._iter_unassigned_seats(to, plan), movable, strict=False):
                plan.vacated.add(seat.index)
                if (moves := self._claim_capacity(to, seen, plan)) is None:
                    plan.vacated.remove(seat.index)
                    break
                plan.assigned.add(index)
                yield [(seat, index), *moves]
        # A full line of a lower version can take a holder once one of its own holders has moved.
        highest = max(version_key(span.line.version) for span in spans)
        for to in others:
            if to not in seen and version_key(to.line.version) < highest:
                further = None
                for seat in self._iter_relocatable_seats(spans, to.line, plan.vacated):
                    seen.add(to)
                    plan.vacated.add(seat.index)
                    further = further or self._iter_relocation_chains([to], seen, plan)
                    if (chained := next(further, None)) is None:
                        plan.vacated.remove(seat.index)
                        break
                    yield [(seat, chained[0][0].index), *chained]

    def _iter_relocatable_seats(
        self, spans: Sequence[SeatSpan], to: PoolLine, left: Collection[int]
    ) -> Iterator[SeatRecord]:
        """Yield the held seats of ``spans`` whose holders may move to the license line ``to``.

        The seats in ``left`` are skipped, since their holders already move.
        """
        for line, seats in spans:
            if to.sort > line.sort or to.vendor_string != line.vendor_string:
                continue
            for index in self.table.held_indexes(self.feature, seats.start):
                if index >= seats.stop:
                    break
                seat = self.table.get_seat(self.feature, index)
                if seat and index not in left and self._can_relocate(seat, line, to, left):
                    yield seat

    def _can_relocate(
        self, seat: SeatRecord, line: PoolLine, to: PoolLine, left: Collection[int]
    ) -> bool:
        """Whether the holder of ``seat`` may be moved from its license ``line`` to the line ``to``.

        The main conditions are:

        - ``to`` covers the versions of the holder and of all checkouts that share the seat.
        - ``to`` has BORROW if the seat is borrowed.
        - ``to`` belongs to the same suite as the seat, or both belong to none.
        - The move does not bring the end of the holder's license or loan forward. A lease is exempt
          from this if either line is one of several rival orders.

        A seat of a suite, or of a suite's component, may move only if either line is one of several
        rival orders. ``left`` has the numbers of the seats whose holders are already being moved.
        """
        grant = require_grant(seat)
        is_unfit = not self._covers_grant(to, grant) or (
            grant.borrowed_until and not to.max_borrow_s
        )
        if is_unfit or to.suite != get_suite(self.table, grant):
            return False
        is_among_rivals = bool(line.overlap_group or to.overlap_group)
        if (to.suite or grant.id.startswith(SUITE_PREFIX)) and not is_among_rivals:
            return False
        # A checkout that joins a group takes over its seats, so it must not get them a second time.
        if grant.group and grant.group == self.joined_group:
            return False
        ends = grant.borrowed_until or grant.license_expires_at
        for sharer in map(require_grant, self.groups.members(grant.group)):
            if to.shared_by != line.shared_by or not self._covers_grant(to, sharer):
                return False
            # The sharers keep the seats when the owner's loan ends, so the line must last for them.
            ends = ends if is_among_rivals else max(ends, sharer.license_expires_at)
        if not grant.borrowed_until:
            if grant.group != group_name_after_relocation(
                self.feature, grant, to, self.lines[self.feature]
            ):
                is_small = self.groups.count_members(grant.group) <= MAX_REGROUPED_MEMBERS
                may_regroup = is_among_rivals or (is_small and to.shared_by == line.shared_by)
                if not (may_regroup and self._can_rename_group(grant, to, left)):
                    return False
            # The winner is used first and ends last. If its holders could not move to a line that
            # ends earlier, users of an old version would keep the users of an upgrade out.
            if is_among_rivals:
                return True
        return to.until_s >= min(ends, line.until_s)

    def _covers_grant(self, line: PoolLine, grant: SeatGrant) -> bool:
        return line_covers_grant(line, grant, self.table, self.lines)

    def _can_rename_group(self, owner: SeatGrant, to: PoolLine, left: Collection[int]) -> bool:
        """Whether the group of ``owner`` can take the name that it would have on the line ``to``.

        A group's name is computed from its license line and its holder, so a move to another line
        can rename the group. Two groups must never have the same name. So the result is False if an
        existing group has the new name. It is also False if the checkout that is being decided, or
        another moving holder, would get that name. ``left`` has the seats of the moving holders.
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
                e.shared_by == to.shared_by and covers_version(e, to.version) for e in lines
            ):
                return False
        name = group_name(self.feature, to, owner.holder)
        moving = (self.table.get_seat(self.feature, index) for index in left)
        others = (seat.grant for seat in moving if seat and seat.grant and seat.grant != owner)
        holders = [e for e in (self.holder, *(grant.holder for grant in others)) if e is not None]
        return not name or (
            self.groups.owner(name) is None
            and all(group_name(self.feature, to, holder) != name for holder in holders)
        )
