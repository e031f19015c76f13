"""Count held seats by what the options file asks about, so that no checkout scans the table."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from palserver.licensing.expiry import LINGER_PREFIX
from palserver.licensing.option_rules import Holder, HolderKind, OptionRules
from palserver.model.seats import Record, SeatRecord, Table

COUNTED_AT_ONCE = 200
"""Seats counted in one step. With twenty rules a seat takes up to 0.1 ms."""

Owner = tuple[str, object, object]
"""A feature, a user and a host."""


class SeatCounts:
    """The held seats of ``table``, for the ``rules`` of one options file.

    A large table is counted in steps, so that no heartbeat is late: call `count_some` until
    `is_complete`.

    Attributes:
        borrowed: The borrowed seats of each feature.
    """

    def __init__(self, rules: OptionRules, table: Table) -> None:
        self.rules = rules
        self.borrowed = Counter[str]()
        self._table = table
        # Places in queues are counted as well, under features of their own.
        self._held: defaultdict[str, Counter[HolderKind]] = defaultdict(Counter)
        # The numbers of the seats that linger for a user at a host.
        self._lingering: dict[Owner, set[int]] = {}
        # By identity: a seat that changes before it is counted has another record then.
        self._uncounted = {
            id(record): record
            for record in table.records()
            if isinstance(record, SeatRecord) and record.grant is not None
        }
        self.count_some()

    @property
    def is_complete(self) -> bool:
        """Whether all seats are counted."""
        return not self._uncounted

    def count_some(self) -> None:
        """Count the next seats."""
        for _ in range(min(COUNTED_AT_ONCE, len(self._uncounted))):
            self._count(self._uncounted.popitem()[1], 1)

    def update(self, records: Iterable[Record]) -> None:
        """Count what these records will change. Call this before the table has them."""
        for record in records:
            if isinstance(record, SeatRecord):
                known = self._table.seat(record.feature, record.index)
                if known is not None and self._uncounted.pop(id(known), None) is None:
                    self._count(known, -1)
                self._count(record, 1)

    def held(self, feature: str, *, besides: Holder | None = None) -> Counter[HolderKind]:
        """The held seats by kind of holder, without those that linger for ``besides``."""
        held = Counter(self._held.get(feature))
        for index in self._lingering_for(feature, besides) if besides else ():
            seat = self._table.seat(feature, index)
            if seat is not None and seat.grant is not None:
                held[self.rules.kind(feature, seat.grant.holder)] -= 1
        return held

    def lingering(self, feature: str, holder: Holder) -> int:
        """The seats that linger for the same user and host, as bits: they are as good as free."""
        return sum(1 << index for index in self._lingering_for(feature, holder))

    def _lingering_for(self, feature: str, holder: Holder) -> Iterable[int]:
        is_lingering = self.rules.linger_s(feature) > 0
        return self._lingering.get(_owner(feature, holder), ()) if is_lingering else ()

    def _count(self, seat: SeatRecord, change: int) -> None:
        grant, feature = seat.grant, seat.feature
        if grant is None:
            return
        self._held[feature][self.rules.kind(feature, grant.holder)] += change
        if grant.borrowed_until:
            self.borrowed[feature] += change
        if grant.id.startswith(LINGER_PREFIX):
            owner = _owner(feature, grant.holder)
            seats = self._lingering.setdefault(owner, set())
            seats ^= {seat.index}
            if not seats:
                del self._lingering[owner]


def _owner(feature: str, holder: Holder) -> Owner:
    return feature, holder.get("user"), holder.get("host")
