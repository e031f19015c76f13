"""Keep running counts of the held seats for MAX, RESERVE and LINGER.

Without these counts, each checkout under such a rule would scan the seat table.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from palserver.licensing.rules.option_rules import Holder, MaxSeatLimit, OptionRules
from palserver.licensing.rules.reservations import ReservationCounter
from palserver.licensing.tracking.lingering import LingeringSeatIndex, is_lingering
from palserver.model.seats import Record, SeatRecord, SeatTable

COUNT_BATCH_SIZE = 200
"""The seats that `HeldSeatCounts.count_some` counts in one call. Each takes up to 0.1 ms."""


class HeldSeatCounts:
    """Counts the held seats of ``table`` for each MAX, RESERVE and LINGER rule of an options file.

    A large table is counted in steps, so that the server goes on answering. Call `count_some` until
    `is_complete` is true.
    """

    def __init__(self, rules: OptionRules, table: SeatTable) -> None:
        self.rules = rules
        self._table = table
        self._limited = Counter[tuple[str, MaxSeatLimit]]()
        self._reservations: dict[str, ReservationCounter] = {}
        self._lingering = LingeringSeatIndex()
        # By the identity of the record. If a seat changes before it is counted, `update` finds its
        # old record here, and does not subtract what was never added.
        self._uncounted = {
            id(record): record
            for record in table.records()
            if isinstance(record, SeatRecord) and record.grant is not None
        }
        self.count_next_batch()

    @property
    def is_complete(self) -> bool:
        """Whether `count_some` has counted all seats that were held when counting began."""
        return not self._uncounted

    def count_next_batch(self) -> None:
        """Count up to `COUNT_BATCH_SIZE` held seats of the seat table that are not counted yet."""
        for _ in range(min(COUNT_BATCH_SIZE, len(self._uncounted))):
            self._adjust_counts(self._uncounted.popitem()[1], 1)

    def update(self, records: Iterable[Record]) -> None:
        """Update the counts of held seats for new records, before the seat table gets them."""
        for record in records:
            if isinstance(record, SeatRecord):
                known = self._table.get_seat(record.feature, record.index)
                if known is not None and self._uncounted.pop(id(known), None) is None:
                    self._adjust_counts(known, -1)
                self._adjust_counts(record, 1)

    def count_toward_limit(self, feature: str, limit: MaxSeatLimit, *, requester: Holder) -> int:
        """Count the held seats to which a MAX limit applies.

        ``besides`` is the holder who asks for seats now. Seats that linger for this holder are not
        counted, because the holder's new checkout would reuse them.
        """
        seats = [
            self._table.get_seat(feature, index)
            for index in self.lingering_seats(feature, requester)
        ]
        kinds = [
            self.rules.get_quotas(feature, seat.grant.holder_with_metadata)
            for seat in seats
            if seat and seat.grant
        ]
        return self._limited[feature, limit] - sum(limit in kind.limits for kind in kinds)

    def reservations(self, feature: str) -> ReservationCounter:
        """Return the counts of used and unused seats for the RESERVE lines of a feature."""
        if feature not in self._reservations:
            sizes = {rule.line: rule.count or 0 for rule in self.rules.reserve_rules(feature)}
            self._reservations[feature] = ReservationCounter(sizes)
        return self._reservations[feature]

    def lingering_seats(self, feature: str, holder: Holder) -> Collection[int]:
        """Return the numbers of the seats that this user returned on this host, and that linger."""
        return self._lingering.get(feature, holder) if self.rules.linger_s(feature) else ()

    def _adjust_counts(self, seat: SeatRecord, change: int) -> None:
        """Add a held seat to the counts for MAX, RESERVE and LINGER, or take it out of them.

        ``change`` is 1 to add the seat, and -1 to take it out.
        """
        grant = seat.grant
        feature = seat.feature
        if grant is None:
            return
        client = grant.holder_with_metadata
        if self.rules.has_max_or_reserve(feature):
            kind = self.rules.get_quotas(feature, client)
            self.reservations(feature).add(kind.reserve_lines, change)
            for limit in kind.limits:
                self._limited[feature, limit] += change
                if not self._limited[feature, limit]:
                    del self._limited[feature, limit]
        if is_lingering(grant):
            self._lingering.toggle(feature, client, seat.index)
