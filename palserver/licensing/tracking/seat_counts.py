"""Keep running counts of the held seats for MAX, RESERVE and LINGER.

Without these counts, each checkout under such a rule would scan the seat table.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from palserver.licensing.rules.option_rules import Holder, Limit, OptionRules
from palserver.licensing.rules.reservations import Reservations
from palserver.licensing.tracking.lingering import LingeringSeats, is_lingering
from palserver.model.seats import Record, SeatRecord, Table

COUNTED_AT_ONCE = 200
"""The seats that `SeatCounts.count_some` counts in one call. Each takes up to 0.1 ms."""


class SeatCounts:
    """Counts the held seats of ``table`` for each MAX, RESERVE and LINGER rule of an options file.

    A large table is counted in steps, so that the server goes on answering. Call `count_some` until
    `is_complete` is true.
    """

    def __init__(self, rules: OptionRules, table: Table) -> None:
        self.rules = rules
        self._table = table
        self._limited = Counter[tuple[str, Limit]]()
        self._reservations: dict[str, Reservations] = {}
        self._lingering = LingeringSeats()
        # By the identity of the record. If a seat changes before it is counted, `update` finds its
        # old record here, and does not subtract what was never added.
        self._uncounted = {
            id(record): record
            for record in table.records()
            if isinstance(record, SeatRecord) and record.grant is not None
        }
        self.count_some()

    @property
    def is_complete(self) -> bool:
        """Whether `count_some` has counted all seats that were held when counting began."""
        return not self._uncounted

    def count_some(self) -> None:
        """Count up to `COUNTED_AT_ONCE` held seats of the seat table that are not counted yet."""
        for _ in range(min(COUNTED_AT_ONCE, len(self._uncounted))):
            self._count(self._uncounted.popitem()[1], 1)

    def update(self, records: Iterable[Record]) -> None:
        """Update the counts of held seats for new records, before the seat table gets them."""
        for record in records:
            if isinstance(record, SeatRecord):
                known = self._table.seat(record.feature, record.index)
                if known is not None and self._uncounted.pop(id(known), None) is None:
                    self._count(known, -1)
                self._count(record, 1)

    def limited(self, feature: str, limit: Limit, *, besides: Holder) -> int:
        """Count the held seats to which a MAX limit applies.

        ``besides`` is the holder who asks for seats now. Seats that linger for this holder are not
        counted, because the holder's new checkout would reuse them.
        """
        seats = [self._table.seat(feature, index) for index in self.lingering(feature, besides)]
        kinds = [
            self.rules.kind(feature, seat.grant.client) for seat in seats if seat and seat.grant
        ]
        return self._limited[feature, limit] - sum(limit in kind.limits for kind in kinds)

    def reservations(self, feature: str) -> Reservations:
        """Return the counts of used and unused seats for the RESERVE lines of a feature."""
        if feature not in self._reservations:
            sizes = {rule.line: rule.count or 0 for rule in self.rules.reservations(feature)}
            self._reservations[feature] = Reservations(sizes)
        return self._reservations[feature]

    def lingering(self, feature: str, holder: Holder) -> Collection[int]:
        """Return the numbers of the seats that this user returned on this host, and that linger."""
        return self._lingering.of(feature, holder) if self.rules.linger_s(feature) else ()

    def _count(self, seat: SeatRecord, change: int) -> None:
        """Add a held seat to the counts for MAX, RESERVE and LINGER, or take it out of them.

        ``change`` is 1 to add the seat, and -1 to take it out.
        """
        grant = seat.grant
        feature = seat.feature
        if grant is None:
            return
        client = grant.client
        if self.rules.is_counting(feature):
            kind = self.rules.kind(feature, client)
            self.reservations(feature).add(kind.reserves, change)
            for limit in kind.limits:
                self._limited[feature, limit] += change
                if not self._limited[feature, limit]:
                    del self._limited[feature, limit]
        if is_lingering(grant):
            self._lingering.flip(feature, client, seat.index)
