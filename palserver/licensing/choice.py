"""Which of the seats that fit a checkout takes, so that the others fit as many as possible."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice

from palclient.licenses.versions import version_key
from palserver.licensing.sharing import SUITE_PREFIX, group_name
from palserver.model.license_lines import LicensedLine, Span, covers
from palserver.model.requests import Checkout
from palserver.model.seats import SeatRecord, Table, grant_of
from palserver.model.values import fast_dataclass

Move = tuple[SeatRecord, int]
"""A held seat, and the number of the free one that its holder gets in exchange."""


def in_order_of_use(spans: list[Span], request: Checkout, wall_s: float) -> list[Span]:
    """Sort by ``sort=``, and then put first what the fewest others could use. Overdraft is last."""

    def rank(span: Span) -> tuple[object, ...]:
        line = span.line
        lending = shortfall_s(line, request, wall_s) if request.for_s else line.borrow_s
        return line.is_overdraft, line.sort, version_key(line.version), lending, line.until_s

    return sorted(spans, key=rank) if len(spans) > 1 else spans


def shortfall_s(line: LicensedLine, request: Checkout, wall_s: float) -> float:
    """Return by how much a loan of this line would be shorter than it was asked for."""
    return max(0.0, request.for_s - min(line.borrow_s, line.until_s - wall_s))


@fast_dataclass
class Choice:
    """The seats of one pool, for one checkout.

    Attributes:
        licensed: All that are valid now.
        fitting: Those that the checkout may take, in the order of use.
        own: Held seats that are as good as free for it.
    """

    table: Table
    feature: str
    licensed: Sequence[Span]
    fitting: Sequence[Span]
    own: Collection[int] = ()

    def free(self, kept: int = 0) -> Iterator[int]:
        """Yield the free seats that fit; last, the ``kept`` ones of the highest versions."""
        table, feature = self.table, self.feature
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
        """Return those of its own seats that belong to these lines."""
        return [index for span in spans for index in sorted(self.own) if index in span.seats]

    def complete(self, free: Iterable[int], count: int) -> tuple[list[int], list[Move]] | None:
        """Return ``count`` seats: ``free`` ones, and then those whose holders can move."""
        indexes = list(islice(free, count))
        moves: list[Move] = []
        if len(indexes) < count:
            vacated = self._vacate(self.fitting, set(self.fitting), set(self.own), set())
            for chained in islice(vacated, count - len(indexes)):
                indexes.append(chained[0][0].index)
                moves += chained
        return (sorted(indexes), moves) if len(indexes) == count else None

    def _vacate(
        self, spans: Sequence[Span], seen: set[Span], left: set[int], filled: set[int]
    ) -> Iterator[list[Move]]:
        """Yield the moves that free a seat of ``spans``, of which the first leaves that seat.

        Its holder came when a lesser line was full, or a new license has numbered the seats
        differently. ``left`` and ``filled`` collect the seats that moves have dealt with.
        """
        others = [span for span in self.licensed if span not in seen]
        for to in others:
            free = chain(self.own_in([to]), self.table.free(self.feature, to.seats))
            unfilled = (index for index in free if index not in filled)
            for index, seat in zip(unfilled, self._movable(spans, to.line, left), strict=False):
                left.add(seat.index)
                filled.add(index)
                yield [(seat, index)]
        # A full line of a lower version can make room in its turn.
        highest = max(version_key(span.line.version) for span in spans)
        for to in others:
            if to not in seen and version_key(to.line.version) < highest:
                further = None
                for seat in self._movable(spans, to.line, left):
                    seen.add(to)
                    further = further or self._vacate([to], seen, left, filled)
                    if (chained := next(further, None)) is None:
                        break
                    left.add(seat.index)
                    yield [(seat, chained[0][0].index), *chained]

    def _movable(
        self, spans: Sequence[Span], to: LicensedLine, left: Collection[int]
    ) -> Iterator[SeatRecord]:
        for line, seats in spans:
            if to.sort > line.sort or to.vendor_string != line.vendor_string or to.suite:
                continue
            for index in self.table.taken(self.feature, seats.start):
                if index >= seats.stop:
                    break
                seat = self.table.seat(self.feature, index)
                if seat and index not in left and self._may_move(seat, line, to):
                    yield seat

    def _may_move(self, seat: SeatRecord, line: LicensedLine, to: LicensedLine) -> bool:
        grant = grant_of(seat)
        if not covers(to, grant.version) or (grant.borrowed_until and not to.borrow_s):
            return False
        if grant.id.startswith(SUITE_PREFIX) or self.table.holding(SUITE_PREFIX + grant.id):
            return False
        if grant.group and grant.group != group_name(self.feature, to, grant.holder):
            return False
        return to.until_s >= min(grant.borrowed_until or grant.license_ends, line.until_s)
