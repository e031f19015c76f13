"""Pick the numbers of a checkout's seats, once `free_seats` has found that there are enough.

The lines of a pool differ in version, end and BORROW. A checkout takes the seats that the fewest
others could use (`in_order_of_use`). If all seats that fit are held, other holders *make way*: a
user of version 1.0 on a seat for 2.0 is moved to a free seat for 1.0, and does not notice.

Rival orders have more seat numbers than may be held at a time (``model.license_lines``). So a free
number of such a line is taken only while the rivals together have a seat to spare.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice

from palclient.licenses.versions import version_key
from palserver.licensing.sharing import (
    FOLLOWERS_LIMIT,
    SUITE_PREFIX,
    Groups,
    feature_of,
    group_name,
    name_after_move,
    suite_of,
)
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import (
    LicensedLine,
    Span,
    covers,
    has_rivals,
    largest_order,
    lines_at,
)
from palserver.model.requests import Checkout
from palserver.model.seats import Grant, SeatRecord, Table, grant_of

Move = tuple[SeatRecord, int]
"""A held seat, and the number of the free seat to which its holder moves.

If nobody takes the seat that a holder leaves, a second move frees it: that has the seat without its
grant, and the seat's own number.
"""


def in_order_of_use(spans: list[Span], request: Checkout, wall_s: float) -> list[Span]:
    """Sort by ``sort=``, and then put first what the fewest others could use. Overdraft is last.

    The rivals of a FEATURE line follow the other lines, unless they can lend a seat for longer.
    A rival also follows their overdraft if that is shared in another way (DUP_GROUP): on the rival,
    a user's second window would need a seat of its own, and might be denied.
    """
    if len(spans) < 2:
        return spans
    is_loan_among_rivals = request.for_s and has_rivals(span.line for span in spans)
    shared_overdraft = {
        line.shared_by
        for line, seats in spans
        if seats and line.is_overdraft and not line.rival and line.shared_by is not None
    }

    def rank(span: Span) -> tuple[object, ...]:
        line = span.line
        lending = shortfall_s(line, request, wall_s) if request.for_s else line.borrow_s
        among_rivals = lending if is_loan_among_rivals else 0, bool(line.rival)
        version = version_key(line.version)
        is_last = line.is_overdraft or bool(line.rival and shared_overdraft - {line.shared_by})
        return is_last, line.sort, among_rivals, line.is_overdraft, version, lending, line.until_s

    return sorted(spans, key=rank)


def shortfall_s(line: LicensedLine, request: Checkout, wall_s: float) -> float:
    """Return by how much a loan of this line would be shorter than it was asked for."""
    return max(0.0, request.for_s - min(line.borrow_s, line.until_s - wall_s))


def serves(
    line: LicensedLine, grant: Grant, table: Table, lines: Mapping[str, Sequence[LicensedLine]]
) -> bool:
    """Whether a line covers a checkout; for the seat of a suite, the component in use."""
    if not grant.id.startswith(SUITE_PREFIX):
        return covers(line, grant.version)
    component = table.holding(grant.id.removeprefix(SUITE_PREFIX))
    return component is not None and any(
        each.source == line.source and covers(each, grant_of(component).version)
        for each in lines.get(feature_of(component), ())
    )


@fast_dataclass
class _Plan:
    """What the search for the seats of one checkout has decided so far.

    Attributes:
        spare: For each set of rival orders, how many more of its seats may be held. It is negative
            if a new license has renumbered the seats, and too many holders now have numbers of
            these orders.
        left: The seats whose holders move away, and those that count as free anyway.
        filled: The free seats that are given out, to the checkout or to holders who move.
    """

    spare: dict[str, int]
    left: set[int]
    filled: set[int]


@fast_dataclass
class SeatChoice:
    """Picks the seats of one checkout in one pool.

    Attributes:
        lines: The license lines of all pools.
        holder: Who asks for the checkout; None for a loan, which founds no group.
        licensed: All seats that are valid now.
        fitting: The seats that the checkout may take, in the order of use.
        own: Held seats that count as free for it: they linger for its holder, or belong to the
            checkout that it replaces or to the group that it joins.
        joined: That group, or empty.
    """

    table: Table
    groups: Groups
    lines: Mapping[str, Sequence[LicensedLine]]
    feature: str
    holder: Mapping[str, object] | None
    licensed: Sequence[Span]
    fitting: Sequence[Span]
    own: Collection[int] = ()
    joined: str = ""

    def free(self, kept: int = 0) -> Iterator[int]:
        """Yield the free seats that fit; last, the ``kept`` ones of the highest versions."""
        table = self.table
        feature = self.feature
        if not kept or len({span.line.version for span in self.fitting}) == 1:
            return chain(*[table.free(feature, span.seats) for span in self.fitting])
        spare = {}
        others = [span for span in self.licensed if span not in self.fitting]
        by_version = sorted([*self.fitting, *others], key=lambda s: version_key(s.line.version))
        for span in reversed(by_version):
            free = table.count_free(feature, span.seats)
            spare[span.seats], kept = max(0, free - kept), max(0, kept - free)
        first = [islice(table.free(feature, s.seats), spare[s.seats]) for s in self.fitting]
        last = [islice(table.free(feature, s.seats), spare[s.seats], None) for s in self.fitting]
        return chain(*first, *last)

    def own_in(self, spans: Iterable[Span]) -> list[int]:
        """Return the seats in ``own`` that belong to these lines."""
        return [index for span in spans for index in sorted(self.own) if index in span.seats]

    def complete(self, free: Iterable[int], count: int) -> tuple[list[int], list[Move]] | None:
        """Return ``count`` seats, and the moves that they need; None if there are too few.

        The ``free`` seats are taken first, and then those that other holders can leave.
        """
        spare = self._count_spare()
        indexes = list(islice(self._within(spare, free) if spare else free, count))
        moves: list[Move] = []
        if len(indexes) < count:
            plan = _Plan(spare=spare, left=set(self.own), filled=set(indexes))
            for index, needed in islice(self._make_way(plan), count - len(indexes)):
                indexes.append(index)
                moves += needed
        return (sorted(indexes), moves) if len(indexes) == count else None

    def _count_spare(self) -> dict[str, int]:
        """Return `_Plan.spare` before anything is decided."""
        spare: dict[str, int] = {}
        for span in self.licensed:
            if rivalry := span.line.rivalry:
                free = self.table.count_free(self.feature, span.seats) + len(self.own_in([span]))
                spare.setdefault(rivalry, largest_order(self.licensed, rivalry))
                spare[rivalry] -= len(span.seats) - free
        return spare

    def _within(self, spare: dict[str, int], free: Iterable[int]) -> Iterator[int]:
        """Yield the free seats that rival orders have to spare, and count them as held."""
        for index in free:
            rivalry = next(span.line.rivalry for span in self.fitting if index in span.seats)
            if not rivalry:
                yield index
            elif spare[rivalry] > 0:
                spare[rivalry] -= 1
                yield index

    def _make_way(self, plan: _Plan) -> Iterator[tuple[int, list[Move]]]:
        """Yield the seats that fit and become available, each with the moves that this takes."""
        for chained in self._vacate(self.fitting, set(self.fitting), plan):
            yield chained[0][0].index, chained
        for span in self.fitting if plan.spare else ():
            for index in self._unfilled(span, plan):
                if (moves := self._admit(span, set(self.fitting), plan)) is None:
                    break
                plan.filled.add(index)
                yield index, moves

    def _unfilled(self, span: Span, plan: _Plan) -> Iterator[int]:
        """Yield the free seats of a line that the plan has not given out yet."""
        free = chain(self.own_in([span]), self.table.free(self.feature, span.seats))
        return (index for index in free if index not in plan.filled)

    def _admit(self, span: Span, seen: set[Span], plan: _Plan) -> list[Move] | None:
        """Return the moves after which one more seat of a line may be held; None if none help.

        Only rival orders need any. If they carry all that they may, one of their holders must
        move to a line that is not among them, such as an INCREMENT line.
        """
        rivalry = span.line.rivalry
        if not rivalry:
            return []
        if plan.spare[rivalry] > 0:
            plan.spare[rivalry] -= 1
            return []
        orders = [each for each in self.licensed if each.line.rivalry == rivalry]
        excess = 1 - plan.spare[rivalry]
        chains = list(islice(self._vacate(orders, seen | set(orders), plan), excess))
        if len(chains) < excess:
            return None
        plan.spare[rivalry] = 0
        # Nobody takes the seats that these holders leave, so they need records that free them.
        vacated = [chained[0][0] for chained in chains]
        return [*chain(*chains), *((replace(seat, grant=None), seat.index) for seat in vacated)]

    def _vacate(self, spans: Sequence[Span], seen: set[Span], plan: _Plan) -> Iterator[list[Move]]:
        """Yield chains of moves that each free one seat of ``spans``: the seat of the first move.

        A holder can be on a better seat than it needs, because a lesser line was full when it came,
        or because a new license has renumbered the seats. No holder moves to a line in ``seen``,
        which ends the recursion.
        """
        others = [span for span in self.licensed if span not in seen]
        for to in others:
            movable = self._movable(spans, to.line, plan.left)
            for index, seat in zip(self._unfilled(to, plan), movable, strict=False):
                plan.left.add(seat.index)
                if (moves := self._admit(to, seen, plan)) is None:
                    plan.left.remove(seat.index)
                    break
                plan.filled.add(index)
                yield [(seat, index), *moves]
        # A full line of a lower version can make room in its turn.
        highest = max(version_key(span.line.version) for span in spans)
        for to in others:
            if to not in seen and version_key(to.line.version) < highest:
                further = None
                for seat in self._movable(spans, to.line, plan.left):
                    seen.add(to)
                    plan.left.add(seat.index)
                    further = further or self._vacate([to], seen, plan)
                    if (chained := next(further, None)) is None:
                        plan.left.remove(seat.index)
                        break
                    yield [(seat, chained[0][0].index), *chained]

    def _movable(
        self, spans: Sequence[Span], to: LicensedLine, left: Collection[int]
    ) -> Iterator[SeatRecord]:
        """Yield the held seats of ``spans`` whose holders may move to the line ``to``."""
        for line, seats in spans:
            if to.sort > line.sort or to.vendor_string != line.vendor_string:
                continue
            for index in self.table.taken(self.feature, seats.start):
                if index >= seats.stop:
                    break
                seat = self.table.seat(self.feature, index)
                if seat and index not in left and self._may_move(seat, line, to, left):
                    yield seat

    def _may_move(
        self, seat: SeatRecord, line: LicensedLine, to: LicensedLine, left: Collection[int]
    ) -> bool:
        """Whether the line ``to`` can serve a holder: its version, suite, loan and group.

        The line must not end earlier, except for a lease among rival orders. Only among those do
        the seats of a suite and of its components move.
        """
        grant = grant_of(seat)
        is_unfit = not self._serves(to, grant) or (grant.borrowed_until and not to.borrow_s)
        if is_unfit or to.suite != suite_of(self.table, grant):
            return False
        is_among_rivals = bool(line.rivalry or to.rivalry)
        if (to.suite or grant.id.startswith(SUITE_PREFIX)) and not is_among_rivals:
            return False
        # A checkout that joins a group takes over its seats, so it must not get them a second time.
        if grant.group and grant.group == self.joined:
            return False
        ends = grant.borrowed_until or grant.license_ends
        for guest in map(grant_of, self.groups.guests(grant.group)):
            if to.shared_by != line.shared_by or not self._serves(to, guest):
                return False
            # The guests of a loan keep its seats when it ends.
            ends = ends if is_among_rivals else max(ends, guest.license_ends)
        if not grant.borrowed_until:
            if grant.group != name_after_move(self.feature, grant, to, self.lines[self.feature]):
                is_small = self.groups.count_guests(grant.group) <= FOLLOWERS_LIMIT
                may_regroup = is_among_rivals or (is_small and to.shared_by == line.shared_by)
                if not (may_regroup and self._may_move_group(grant, to, left)):
                    return False
            # The winner is used first and ends last. If its holders could not move to a line that
            # ends earlier, users of an old version would keep the users of an upgrade out.
            if is_among_rivals:
                return True
        return to.until_s >= min(ends, line.until_s)

    def _serves(self, line: LicensedLine, grant: Grant) -> bool:
        return serves(line, grant, self.table, self.lines)

    def _may_move_group(self, owner: Grant, to: LicensedLine, left: Collection[int]) -> bool:
        """Whether the checkouts that share seats can become a group of another line.

        A group has one owner. So its new name must not be that of an existing group, of the new
        checkout, or of another holder who moves.
        """
        held = self.groups.owner(owner.group)
        if not held or held.grant != owner:
            return False
        if owner.count > 1:
            # The name admits checkouts up to the version of ``to``, which all seats must cover.
            indexes = sorted(seat.index for seat in self.table.seats_of(owner.id))
            lines = lines_at(self.licensed, indexes)
            if not all(e.shared_by == to.shared_by and covers(e, to.version) for e in lines):
                return False
        name = group_name(self.feature, to, owner.holder)
        moving = (self.table.seat(self.feature, index) for index in left)
        others = (seat.grant for seat in moving if seat and seat.grant and seat.grant != owner)
        holders = [e for e in (self.holder, *(grant.holder for grant in others)) if e is not None]
        return not name or (
            self.groups.owner(name) is None
            and all(group_name(self.feature, to, holder) != name for holder in holders)
        )
