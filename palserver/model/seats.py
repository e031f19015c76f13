"""The seat table (E8): one versioned record per seat; the newest version of a record wins.

A pool of five has room for five records, so it cannot hold six leases, whatever is lost or doubled.
A seat has no record before its first grant. Returned ids are records too (`DeadId`): a request that
arrives late must not revive a returned checkout.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import chain
from typing import Any, NamedTuple

from palserver.model.json_fields import from_json
from palserver.model.limits import NUMBER_LIMIT
from palserver.model.values import fast_dataclass


class Version(NamedTuple):
    """When a record was written: the master's term, and the operation's number in that term."""

    term: int
    op: int


@fast_dataclass
class Grant:
    """What a seat was granted for. All seats of a checkout carry the same grant.

    Attributes:
        count: Seats of the checkout.
        holder_json: Who has the seats. As text it takes a quarter of the memory of an object.
        ttl_s: Seconds that a renewal lasts.
        granted_at: Wall clock, in seconds since 1970.
        borrowed_until: Wall clock; the seat is kept until then without renewals. 0: a lease.
    """

    id: str
    version: str
    count: int
    holder_json: str
    ttl_s: float
    granted_at: float
    nonce: str = ""
    borrowed_until: float = 0.0

    @property
    def holder(self) -> dict[str, Any]:
        """The members of the holder that the client sent."""
        members: dict[str, Any] = from_json(self.holder_json.encode())
        return members


@fast_dataclass
class SeatRecord:
    """One seat.

    Attributes:
        index: The seat's number in the pool of ``feature``, from 0.
        seq: Fencing token of the seat's last grant. A freed seat keeps it, so that the numbers
            never fall after a failover.
        grant: None while the seat is free.
    """

    feature: str
    index: int
    version: Version
    seq: int
    grant: Grant | None


@fast_dataclass
class DeadId:
    """A checkout id that was returned or given up."""

    id: str
    version: Version


Record = SeatRecord | DeadId


def has_borrowed(records: Iterable[Record]) -> bool:
    """Whether a seat is borrowed among these records.

    It must survive a power cut: no master waits until such a seat has ended (B1, E2).
    """
    return any(
        isinstance(record, SeatRecord) and record.grant and record.grant.borrowed_until
        for record in records
    )


def new_grant(
    checkout_id: str,
    *,
    version: str,
    count: int,
    holder_json: str,
    ttl_s: float,
    granted_at: float,
    nonce: str,
    borrowed_until: float = 0.0,
) -> Grant:
    """Return a grant that shares equal members with others, to need less memory."""
    return Grant(
        id=checkout_id,
        version=interned(version),
        count=count,
        holder_json=holder_json,
        ttl_s=interned(ttl_s),
        granted_at=granted_at,
        # One object: the checkouts of palclient have such a nonce.
        nonce=checkout_id if nonce == checkout_id else nonce,
        borrowed_until=borrowed_until,
    )


@lru_cache(maxsize=1_000, typed=True)
def interned(value: str | float) -> Any:
    """Return one object for all equal values."""
    return value


# --- the table ------------------------------------------------------------------------------------

DEAD_LIMIT = 10_000
"""Dead ids that are kept; the oldest go first. They are about 2 MB of JSON in a whole table."""

NUMBERS_PER_TERM = 10**9
"""How far apart the first grant numbers of two terms are.

A grant's record can be lost when one node loses power and another dies (E2). Its number must not be
given again. A master that grants ten thousand times a second needs a day to use them up.
"""

FRESH = Version(0, 0)


def first_number(term: int) -> int:
    """A number above all grants of earlier terms, capped after nine million terms."""
    return min((term - 1) * NUMBERS_PER_TERM, NUMBER_LIMIT - NUMBERS_PER_TERM)


class Table:
    """The seats that were ever granted and the dead ids, as one node knows them.

    Sets of seats are integers with one bit a seat: the lowest free seat of a large pool is found at
    once. ``now`` (seconds) dates dead ids.

    Attributes:
        seq: The number of the last grant.
    """

    def __init__(
        self, features: Mapping[str, int], records: Iterable[Record] = (), *, now: float
    ) -> None:
        self._features = features
        # By feature and index.
        self._seats: dict[str, dict[int, SeatRecord]] = {}
        # By checkout id: its first seat, and the others of the few that have more.
        self._held: dict[str, SeatRecord] = {}
        self._more: dict[str, list[SeatRecord]] = {}
        self._free = {feature: (1 << total) - 1 for feature, total in features.items()}
        # Held seats beyond the size of their pool: a node had more of them in its license file.
        self._beyond = dict.fromkeys(features, 0)
        # By time of death. A plain dict finds its first entry more slowly with each removal.
        self._dead: OrderedDict[str, tuple[DeadId, float]] = OrderedDict()
        self.seq = 0
        self.apply(records, now)

    def without(self, records: Collection[Record]) -> Table:
        """A copy that lacks these records: their seats are free, their ids are not dead."""
        copy = Table(self._features, now=0.0)
        copy._seats = {feature: seats.copy() for feature, seats in self._seats.items()}
        copy._held, copy._more = self._held.copy(), self._more.copy()
        copy._free, copy._dead = self._free.copy(), self._dead.copy()
        copy._beyond = self._beyond.copy()
        copy.seq = self.seq
        seats = [record for record in records if isinstance(record, SeatRecord)]
        for record in records:
            if isinstance(record, DeadId):
                del copy._dead[record.id]
            else:
                del copy._seats[record.feature][record.index]
        copy._update_held({seat.grant.id: [] for seat in seats if seat.grant is not None})
        for seat in seats:
            if seat.grant is not None:
                copy._flip(seat.feature, [seat.index])
        return copy

    # --- reading ----------------------------------------------------------------------------------

    def __len__(self) -> int:
        return sum(map(len, self._seats.values())) + len(self._dead)

    def records(self) -> tuple[Record, ...]:
        """All records, as they are sent to another node or written to the disk."""
        seats = chain.from_iterable([seats.values() for seats in self._seats.values()])
        return (*seats, *[dead for dead, _ in self._dead.values()])

    def records_since(self, since: Version) -> tuple[Record, ...]:
        """The records that are newer than ``since``."""
        return tuple([record for record in self.records() if record.version > since])

    def known(self, record: Record) -> Record | None:
        """What this table has about the same seat or id."""
        if isinstance(record, DeadId):
            return self.dead(record.id)
        return self._seats.get(record.feature, {}).get(record.index)

    def held(self) -> Iterator[SeatRecord]:
        """The first seat of every checkout that holds any."""
        return iter(self._held.values())

    def holding(self, checkout_id: str) -> SeatRecord | None:
        """The first seat held under this id."""
        return self._held.get(checkout_id)

    def _seats_of(self, checkout_id: str) -> list[SeatRecord]:
        first = self._held.get(checkout_id)
        return [first, *self._more.get(checkout_id, ())] if first else []

    def dead(self, checkout_id: str) -> DeadId | None:
        """The record that this id was returned."""
        found = self._dead.get(checkout_id)
        return found and found[0]

    def seat(self, feature: str, index: int) -> SeatRecord | None:
        """The record of one seat."""
        return self._seats.get(feature, {}).get(index)

    def free(self, feature: str) -> int:
        """The free seats of a pool, as bits."""
        return self._free[feature]

    def taken(self, feature: str) -> int:
        """The held seats of a pool, as bits; some may be beyond its size."""
        if feature not in self._features:
            seats = self._seats.get(feature, {})
            return _bits([index for index, seat in seats.items() if seat.grant])
        return (1 << self._features[feature]) - 1 & ~self._free[feature] | self._beyond[feature]

    def other_pools(self) -> tuple[str, ...]:
        """The names of pools with records that this node's license file lacks, and of queues."""
        return tuple([feature for feature in self._seats if feature not in self._features])

    # --- planning a write: returns the records to apply and changes nothing -----------------------

    def granted(
        self, grant: Grant, feature: str, version: Version, *, free: int
    ) -> tuple[SeatRecord, ...]:
        """The lowest seats of ``free`` (as bits), taken. There must be enough of them."""
        seq = self.seq + 1
        return tuple(
            [
                SeatRecord(feature=feature, index=index, version=version, seq=seq, grant=grant)
                for index in _lowest(free, grant.count)
            ]
        )

    def freed(
        self, checkout_id: str, version: Version, grant: Grant | None = None
    ) -> tuple[SeatRecord, ...]:
        """All seats of this id, free, or held under another ``grant`` from now on."""
        return tuple(
            [
                SeatRecord(
                    feature=seat.feature,
                    index=seat.index,
                    version=version,
                    seq=seat.seq,
                    grant=grant,
                )
                for seat in self._seats_of(checkout_id)
            ]
        )

    # --- writing ----------------------------------------------------------------------------------

    def apply(self, records: Iterable[Record], now: float) -> None:
        """Apply each record that is newer than the stored one."""
        flipped: dict[str, list[int]] = {}
        # The checkouts whose seats must be collected again, and what they gained.
        touched: dict[str, list[SeatRecord]] = {}
        for record in records:
            if isinstance(record, DeadId):
                self._put_dead(record, now)
                continue
            seats = self._seats.setdefault(record.feature, {})
            known, grant = seats.get(record.index), record.grant
            if known is not None and record.version <= known.version:
                continue
            before = known.grant if known else None
            if before is not None:
                touched.setdefault(before.id, [])
            seats[record.index] = record
            if (before is None) != (grant is None):
                flipped.setdefault(record.feature, []).append(record.index)
            self.seq = max(self.seq, record.seq)
            if grant is None:
                continue
            if grant.count == 1 and grant.id not in self._held:
                self._held[grant.id] = record
            else:
                touched.setdefault(grant.id, []).append(record)
        self._update_held(touched)
        for feature, indexes in flipped.items():
            self._flip(feature, indexes)

    def number_from(self, seq: int) -> None:
        """Give the next grants numbers above ``seq``."""
        self.seq = max(self.seq, seq)

    def forget_dead(self, *, before: float) -> None:
        """Drop the ids that died before this moment."""
        while self._dead and next(iter(self._dead.values()))[1] < before:
            self._dead.popitem(last=False)

    def _update_held(self, gained: Mapping[str, list[SeatRecord]]) -> None:
        """Correct which seats these checkouts hold. ``gained`` may contain older records."""
        for checkout_id, more in gained.items():
            held = [seat for seat in self._seats_of(checkout_id) + more if self.known(seat) is seat]
            self._more.pop(checkout_id, None)
            if held:
                self._held[checkout_id] = held[0]
            else:
                self._held.pop(checkout_id, None)
            if len(held) > 1:
                self._more[checkout_id] = held[1:]

    def _flip(self, feature: str, indexes: list[int]) -> None:
        """Note seats that changed between free and held, once for each change."""
        total = self._features.get(feature)
        if total is None:
            return
        changed = _bits(indexes)
        if changed.bit_length() > total:
            # They are never granted again.
            beyond = changed >> total << total
            self._beyond[feature] ^= beyond
            changed ^= beyond
        self._free[feature] ^= changed

    def _put_dead(self, record: DeadId, now: float) -> None:
        known = self._dead.get(record.id)
        if known is not None and known[0].version >= record.version:
            # A repeated record keeps its date. Otherwise it would be kept for another minute.
            return
        self._dead.pop(record.id, None)
        self._dead[record.id] = record, now
        if len(self._dead) > DEAD_LIMIT:
            self._dead.popitem(last=False)


def _lowest(bits: int, count: int) -> list[int]:
    """The numbers of the lowest bits that are set. There must be ``count`` of them."""
    indexes = [(bits ^ bits - 1).bit_length() - 1]
    # As text, since removing a bit would copy the whole integer.
    digits = f"{bits:b}"[::-1] if count > 1 else ""
    for _ in range(count - 1):
        indexes.append(digits.index("1", indexes[-1] + 1))
    return indexes


def _bits(indexes: list[int]) -> int:
    """An integer with the bits that are named an odd number of times."""
    if len(indexes) < 2:
        return 1 << indexes[0] if indexes else 0
    # Once for all of them: each operation on an integer of 100,000 bits takes a microsecond.
    content = bytearray(max(indexes) // 8 + 1)
    for index in indexes:
        content[index // 8] ^= 1 << index % 8
    return int.from_bytes(content, "little")
