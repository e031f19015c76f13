"""Count held seats by what the options file asks about, so that no checkout scans the table."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable

from palserver.licensing.lingering import LingeringSeats, is_lingering
from palserver.licensing.option_rules import Holder, HolderKind, OptionRules
from palserver.model.seats import Record, SeatRecord, Table

COUNTED_AT_ONCE = 200
"""Seats counted in one step. With twenty rules a seat takes up to 0.1 ms."""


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
        self._by_user = Counter[tuple[str, object]]()
        self._lingering = LingeringSeats()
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
        for index in self.lingering(feature, besides) if besides else ():
            seat = self._table.seat(feature, index)
            if seat is not None and seat.grant is not None:
                held[self.rules.kind(feature, seat.grant.client)] -= 1
        return held

    def held_by_user(self, feature: str, holder: Holder) -> int:
        """The seats of the same user on all hosts; counted only where ALL_USERS needs them."""
        return self._by_user[feature, holder.get("user")]

    def lingering(self, feature: str, holder: Holder) -> Collection[int]:
        """The seats that linger for the same user and host: they are as good as free."""
        return self._lingering.of(feature, holder) if self.rules.linger_s(feature) else ()

    def _count(self, seat: SeatRecord, change: int) -> None:
        grant, feature = seat.grant, seat.feature
        if grant is None:
            return
        client = grant.client
        self._held[feature][self.rules.kind(feature, client)] += change
        if self.rules.limits_each_user(feature):
            user = feature, client.get("user")
            self._by_user[user] += change
            if not self._by_user[user]:
                del self._by_user[user]
        if grant.borrowed_until:
            self.borrowed[feature] += change
        if is_lingering(grant):
            self._lingering.flip(feature, client, seat.index)
