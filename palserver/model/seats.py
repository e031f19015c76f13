"""The seat table: who holds which seat. Each seat has one record, and its newest version wins.

The table keeps no counter that a lost or repeated write could falsify. A pool of five seats has
five numbers, each record names one holder, and applying a record twice changes nothing. A seat has
no record before its first grant.

Returned ids are records too (`CheckoutTombstone`): a request that arrives late must not revive a returned
checkout. ``licensing`` also keeps places in queues, sharers of seats and removed ids here, in pools
whose names no feature can have. So they are stored, and survive a failover, like seats.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import chain
from typing import Any, NamedTuple

from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.json_fields import from_json, to_json
from palserver.model.limits import MAX_JSON_INTEGER
from palserver.model.occupancy import SeatOccupancyIndex, SeatRequirement
from palserver.model.timing import NEVER

GROUP_DIGITS = 24
_GROUP_START = '{"_group":"'
_GROUP = slice(len(_GROUP_START), len(_GROUP_START) + GROUP_DIGITS)


class RecordVersion(NamedTuple):
    """When a record was written: the master's term, and the operation's number in that term."""

    term: int
    op: int


@fast_dataclass
class SeatGrant:
    """The checkout that holds a seat. All seats of a checkout carry the same grant.

    Attributes:
        version: The version of the feature that was asked for.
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
        return strip_holder_metadata(self.holder_with_metadata)

    @property
    def holder_with_metadata(self) -> dict[str, Any]:
        """The holder with what the server has added, such as the address."""
        members: dict[str, Any] = from_json(self.holder_json.encode())
        return members

    @property
    def group(self) -> str:
        """With whom the seats are shared, or empty. Not decoded: a new master asks every seat."""
        return self.holder_json[_GROUP] if self.holder_json.startswith(_GROUP_START) else ""

    @property
    def requirement(self) -> SeatRequirement:
        """The version of the seats, and whether they are borrowed."""
        return self.version, bool(self.borrowed_until)

    @property
    def license_expires_at(self) -> float:
        """When the license line of the seats ends (wall clock), as far as that was stored."""
        return (
            float(self.holder_with_metadata.get("_ends", NEVER))
            if '"_ends"' in self.holder_json
            else NEVER
        )

    @property
    def requested_ttl_s(self) -> float:
        """The ttl that the client asked for; infinite if it left that to the server."""
        return (
            float(self.holder_with_metadata.get("_ttl", NEVER))
            if '"_ttl"' in self.holder_json
            else NEVER
        )


def strip_holder_metadata(client: Mapping[str, Any]) -> dict[str, Any]:
    """Return a decoded `SeatGrant.client` without the members that the server has added."""
    return {name: value for name, value in client.items() if not name.startswith("_")}


def encode_holder(
    client: Mapping[str, object],
    group: str,
    license_expires_at: float,
    requested_ttl_s: float | None = None,
) -> str:
    """Return a `SeatGrant.holder_json`. The server's own members start with ``_``."""
    if group:
        client = {"_group": group, **client}
    if requested_ttl_s is not None:
        client = {**client, "_ttl": requested_ttl_s}
    return to_json(
        client if license_expires_at == NEVER else {**client, "_ends": license_expires_at}
    )


@fast_dataclass
class SeatRecord:
    """The state of one seat: held under a grant, or free.

    Attributes:
        index: The seat's number in the pool of ``feature``, from 0.
        seq: Fencing token of the seat's last grant. A freed seat keeps it, so that the numbers
            never fall after a failover.
        grant: None while the seat is free.
    """

    feature: str
    index: int
    version: RecordVersion
    seq: int
    grant: SeatGrant | None


@fast_dataclass
class CheckoutTombstone:
    """The record that a checkout id was returned or given up, and may not be granted again."""

    id: str
    version: RecordVersion


Record = SeatRecord | CheckoutTombstone


def require_grant(seat: SeatRecord) -> SeatGrant:
    """The grant of a seat that is held."""
    if seat.grant is None:
        raise ValueError(f"seat {seat.index} of {seat.feature!r} is free")
    return seat.grant


def has_borrowed_seat(records: Iterable[Record]) -> bool:
    """Whether any of these records is a borrowed seat.

    Such a record must not be lost. A lease that the servers forget ends within a ttl, but a
    borrower goes on for days without asking them (B1).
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
) -> SeatGrant:
    """Return a grant that shares equal members with others, to need less memory."""
    return SeatGrant(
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

MAX_TOMBSTONES = 10_000
"""Dead ids that are kept; the oldest go first. They are about 2 MB of JSON in a whole table."""

FENCING_TOKENS_PER_TERM = 10**9
"""How far apart the first fencing tokens (``seq``) of two terms are.

A new master may not know the last token of its predecessor, for example after a restore from a
backup. It must not give that token again, so it begins a range of its own. A master that grants ten
thousand times a second needs a day to use one up.
"""

INITIAL_VERSION = RecordVersion(0, 0)
"""The version before any write."""

ANY_SEAT = range(MAX_JSON_INTEGER)
_UNUSED = SeatOccupancyIndex()


def first_fencing_token(term: int) -> int:
    """Return a fencing token above all those of earlier terms, capped after nine million terms."""
    return min((term - 1) * FENCING_TOKENS_PER_TERM, MAX_JSON_INTEGER - FENCING_TOKENS_PER_TERM)


class SeatTable:
    """The seats that were ever granted and the dead ids, as one server knows them.

    Only `apply` changes who holds a seat. ``now`` is elapsed time in seconds, which dates dead ids.

    Attributes:
        seq: The number of the last grant.
        has_groups: Whether a grant ever had a group. If not, a new master need not look for any.
    """

    def __init__(
        self, features: Mapping[str, int], records: Iterable[Record] = (), *, now: float
    ) -> None:
        self._features = features
        # By feature and index.
        self._seats: dict[str, dict[int, SeatRecord]] = {}
        # By checkout id: its first seat, and the others of the few that have more.
        self._first_seats: dict[str, SeatRecord] = {}
        self._extra_seats: dict[str, list[SeatRecord]] = {}
        self._occupancy: defaultdict[str, SeatOccupancyIndex] = defaultdict(SeatOccupancyIndex)
        # By time of death. A plain dict finds its first entry more slowly with each removal.
        self._tombstones: OrderedDict[str, tuple[CheckoutTombstone, float]] = OrderedDict()
        self.seq = 0
        self.has_groups = False
        self.apply(records, now)

    def copy_without(self, records: Collection[Record]) -> SeatTable:
        """A copy that lacks these records: their seats are free, their ids are not dead."""
        copy = SeatTable(self._features, now=0.0)
        copy._seats = {feature: seats.copy() for feature, seats in self._seats.items()}
        copy._first_seats = self._first_seats.copy()
        copy._extra_seats = self._extra_seats.copy()
        copy._occupancy.update({feature: pool.copy() for feature, pool in self._occupancy.items()})
        copy._tombstones = self._tombstones.copy()
        copy.seq = self.seq
        copy.has_groups = self.has_groups
        seats = [record for record in records if isinstance(record, SeatRecord)]
        for record in records:
            if isinstance(record, CheckoutTombstone):
                del copy._tombstones[record.id]
            else:
                del copy._seats[record.feature][record.index]
        copy._reindex_checkouts({seat.grant.id: [] for seat in seats if seat.grant is not None})
        for seat in seats:
            if seat.grant is not None:
                copy._occupancy[seat.feature].remove(seat.index, seat.grant.requirement)
        return copy

    # --- reading ----------------------------------------------------------------------------------

    def __len__(self) -> int:
        return sum(map(len, self._seats.values())) + len(self._tombstones)

    def records(self) -> tuple[Record, ...]:
        """All records of seats and of dead ids."""
        seats = chain.from_iterable([seats.values() for seats in self._seats.values()])
        return (*seats, *[dead for dead, _ in self._tombstones.values()])

    def current_record(self, record: Record) -> Record | None:
        """What this table has about the same seat or id."""
        if isinstance(record, CheckoutTombstone):
            return self.get_tombstone(record.id)
        return self._seats.get(record.feature, {}).get(record.index)

    def held_checkouts(self) -> Iterator[SeatRecord]:
        """The first seat of every checkout that holds any."""
        return iter(self._first_seats.values())

    def count_checkouts(self) -> int:
        """How many checkouts hold seats."""
        return len(self._first_seats)

    def first_seat(self, checkout_id: str) -> SeatRecord | None:
        """The first seat held under this id."""
        return self._first_seats.get(checkout_id)

    def seats_held_by(self, checkout_id: str) -> list[SeatRecord]:
        """All seats held under this id."""
        first = self._first_seats.get(checkout_id)
        return [first, *self._extra_seats.get(checkout_id, ())] if first else []

    def get_tombstone(self, checkout_id: str) -> CheckoutTombstone | None:
        """The record that this id was returned."""
        found = self._tombstones.get(checkout_id)
        return found and found[0]

    def get_seat(self, feature: str, index: int) -> SeatRecord | None:
        """The record of one seat."""
        return self._seats.get(feature, {}).get(index)

    def free_indexes(self, feature: str, among: range = ANY_SEAT) -> Iterator[int]:
        """The numbers of the seats that nobody holds, lowest first."""
        return self._occupancy.get(feature, _UNUSED).free_indexes(among)

    def count_free(self, feature: str, among: range) -> int:
        """How many of these seats nobody holds."""
        return self._occupancy.get(feature, _UNUSED).count_free(among)

    def held_indexes(self, feature: str, start: int = 0) -> Iterator[int]:
        """The numbers of the held seats from ``start`` on; some may be beyond the pool's size."""
        return self._occupancy.get(feature, _UNUSED).held_indexes(start)

    def held_seats(self, feature: str, start: int = 0) -> Iterator[SeatRecord]:
        """The records of the seats that `taken` names."""
        return map(self._seats.get(feature, {}).__getitem__, self.held_indexes(feature, start))

    def seats_in_use(self, feature: str) -> int:
        """How many seats of a pool are held."""
        return self._occupancy.get(feature, _UNUSED).count

    def count_by_requirement(self, feature: str) -> Mapping[SeatRequirement, int]:
        """The held seats of a pool, by the version and the kind of the checkouts that hold them."""
        return self._occupancy.get(feature, _UNUSED).count_by_requirement

    def count_borrowed(self, feature: str) -> int:
        """How many seats of a pool are borrowed."""
        return sum(
            seats for (_, is_loan), seats in self.count_by_requirement(feature).items() if is_loan
        )

    def unlicensed_pools(self) -> tuple[str, ...]:
        """The pools that the license lacks: former features, queues, sharers and removed ids."""
        return tuple([feature for feature in self._seats if feature not in self._features])

    # --- planning a write: returns the records to apply and changes nothing -----------------------

    def plan_grant(
        self, grant: SeatGrant, feature: str, version: RecordVersion, indexes: Iterable[int]
    ) -> tuple[SeatRecord, ...]:
        """Return the records that give these seats to a grant, with the next fencing token."""
        seq = self.seq + 1
        return tuple(
            [
                SeatRecord(feature=feature, index=index, version=version, seq=seq, grant=grant)
                for index in indexes
            ]
        )

    def plan_release(
        self, checkout_id: str, version: RecordVersion, grant: SeatGrant | None = None
    ) -> tuple[SeatRecord, ...]:
        """Return the records that free all seats of an id, or pass them to another ``grant``."""
        return tuple(
            [
                SeatRecord(
                    feature=seat.feature,
                    index=seat.index,
                    version=version,
                    seq=seat.seq,
                    grant=grant,
                )
                for seat in self.seats_held_by(checkout_id)
            ]
        )

    # --- writing ----------------------------------------------------------------------------------

    def apply(self, records: Iterable[Record], now: float) -> None:
        """Apply each record that is newer than the stored one."""
        # The checkouts whose seats must be collected again, and what they gained.
        touched: dict[str, list[SeatRecord]] = {}
        for record in records:
            if isinstance(record, CheckoutTombstone):
                self._add_tombstone(record, now)
                continue
            seats = self._seats.setdefault(record.feature, {})
            known = seats.get(record.index)
            grant = record.grant
            # An old record that comes late must not give a seat back to its former holder.
            if known is not None and record.version <= known.version:
                continue
            before = known.grant if known else None
            if before is not None:
                touched.setdefault(before.id, [])
                self._occupancy[record.feature].remove(record.index, before.requirement)
            seats[record.index] = record
            self.seq = max(self.seq, record.seq)
            if grant is None:
                continue
            self._occupancy[record.feature].add(record.index, grant.requirement)
            self.has_groups = self.has_groups or bool(grant.group)
            if grant.count == 1 and grant.id not in self._first_seats:
                self._first_seats[grant.id] = record
            else:
                touched.setdefault(grant.id, []).append(record)
        self._reindex_checkouts(touched)

    def set_features(self, features: Mapping[str, int]) -> None:
        """Continue with the pools of another license. All records stay."""
        self._features = features

    def advance_fencing_token(self, seq: int) -> None:
        """Give the next grants numbers above ``seq``."""
        self.seq = max(self.seq, seq)

    def prune_tombstones(self, *, before: float) -> None:
        """Drop the ids that died before this moment."""
        while self._tombstones and next(iter(self._tombstones.values()))[1] < before:
            self._tombstones.popitem(last=False)

    def _reindex_checkouts(self, gained: Mapping[str, list[SeatRecord]]) -> None:
        """Correct which seats these checkouts hold. ``gained`` may contain older records."""
        for checkout_id, more in gained.items():
            held = [
                seat
                for seat in self.seats_held_by(checkout_id) + more
                if self.current_record(seat) is seat
            ]
            self._extra_seats.pop(checkout_id, None)
            if held:
                self._first_seats[checkout_id] = held[0]
            else:
                self._first_seats.pop(checkout_id, None)
            if len(held) > 1:
                self._extra_seats[checkout_id] = held[1:]

    def _add_tombstone(self, record: CheckoutTombstone, now: float) -> None:
        known = self._tombstones.get(record.id)
        if known is not None and known[0].version >= record.version:
            # A repeated record keeps its date. Otherwise it would be kept for another minute.
            return
        self._tombstones.pop(record.id, None)
        self._tombstones[record.id] = record, now
        if len(self._tombstones) > MAX_TOMBSTONES:
            self._tombstones.popitem(last=False)
