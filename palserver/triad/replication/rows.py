"""Turn seat records into rows of etcd and back, and merge two seat tables. No I/O.

A *row* is an etcd key with its value. The row ``table/held/ID`` has all seats of one checkout. The
row ``table/dead/TERM-WRITE`` has the ids of the checkouts that were returned in one write. These
*dead ids* are kept so that a delayed request cannot get a seat for a checkout that has ended.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count

from palserver.licensing.tracking.sharing import SUITE_PREFIX
from palserver.model.json_fields import from_json, to_json
from palserver.model.record_codec import records_from_json, records_to_json
from palserver.model.seats import (
    DEAD_LIMIT,
    FRESH,
    DeadId,
    Record,
    SeatRecord,
    Table,
    Version,
    grant_of,
    has_borrowed,
)
from palserver.triad.replication.lineage import TABLE, WriteId

HELD = TABLE + "held/"
DEAD = TABLE + "dead/"

WRITE_BYTES = 400_000
"""The size at which the master's changes are split into several writes to etcd.

It keeps a write within both limits of `Etcd.transact`: 1.5 MiB, and 4,096 rows, since each row
counts as at least `ROW_BYTES`.
"""

ROW_BYTES = 300
"""The estimated size of a row, without the text about its holder."""

PRUNED_AT_ONCE = 16
"""How many old rows with the ids of returned checkouts one write deletes at most."""

Rows = dict[str, bytes | None]
"""Changes to etcd: the new value of each etcd key, or None to delete that key."""


class StoredTable:
    """A seat table in memory that converts between seat records and *rows*: etcd keys with values.

    It holds the seats as etcd stores them, including a write that is under way. It is not the table
    on which the master decides checkouts, which also has grants that still wait to be written. In
    all methods, ``now`` is a reading of `clock.elapsed_s`.
    """

    def __init__(self) -> None:
        self.table = Table({}, now=0.0)
        # When each row of dead ids was first seen, and how many it has.
        self._dead: OrderedDict[str, tuple[float, int]] = OrderedDict()
        self._dead_count = 0

    def read(self, rows: Mapping[str, bytes | None], version: Version, now: float) -> None:
        """Update this seat table from keys and values (``rows``) that were read from etcd.

        A value of None stands for a deleted etcd key. ``version`` identifies the master's last
        decision that the rows contain. Raises ValueError for a value that cannot be parsed.
        """
        held: list[SeatRecord] = []
        freed: list[SeatRecord] = []
        dead: list[DeadId] = []
        for key, value in rows.items():
            if key.startswith(HELD):
                freed += self.table.freed(key[len(HELD) :], version)
                held += _seats(value) if value else ()
            elif key.startswith(DEAD):
                ids = from_json(value) if value else ()
                dead += [DeadId(id=each, version=version) for each in ids]
                self._count_dead(key, len(ids), now)
        # A seat that one row gives up and another one takes is not free.
        kept = {(seat.feature, seat.index) for seat in held} if freed else set()
        freed = [seat for seat in freed if (seat.feature, seat.index) not in kept]
        self.table.apply([*freed, *held, *dead], now)

    def write(
        self, records: Sequence[Record], write_id: WriteId, now: float, *, dead_s: float
    ) -> Rows:
        """Apply the master's changed ``records``, and return the changes to write to etcd.

        The result maps etcd keys to their new values, or to None for a deletion. The ids of newly
        returned checkouts go into one etcd key, which is named after ``write_id``. The result may
        also delete earlier keys of that kind, once they are ``dead_s`` seconds old.
        """
        changed: dict[str, None] = {}
        dead = []
        for record in records:
            if isinstance(record, DeadId):
                dead.append(record.id)
                continue
            for seat in (self.table.seat(record.feature, record.index), record):
                if seat and seat.grant:
                    changed[seat.grant.id] = None
        stored = set(filter(self.table.holding, changed))
        self.table.apply(records, now)
        # A checkout that comes and goes within this write has never had a row. etcd reports no
        # event for the deletion of an absent key, so the standbys would count a row too few, and
        # load the table again.
        ids = [each for each in changed if each in stored or self.table.holding(each)]
        rows: Rows = {HELD + each: _value(self.table.seats_of(each)) for each in ids}
        if dead:
            for _ in range(min(PRUNED_AT_ONCE, len(self._dead))):
                key, (since, size) = next(iter(self._dead.items()))
                if now < since + dead_s and self._dead_count - size < DEAD_LIMIT:
                    break
                rows[key] = None
                self._count_dead(key, 0, now)
            key = f"{DEAD}{write_id.term:010}-{write_id.writes:012}"
            rows[key] = to_json(dead).encode()
            self._count_dead(key, len(dead), now)
        return rows

    def _count_dead(self, key: str, size: int, now: float) -> None:
        """Update the count of returned checkouts whose ids are stored in etcd.

        ``key`` is an etcd key with a list of such ids, and ``size`` is the length of that list. A
        ``size`` of 0 means that the etcd key was deleted. ``now`` is noted, so that the etcd key
        can be deleted when it is old.
        """
        self._dead_count += size - self._dead.pop(key, (now, 0))[1]
        if size:
            self._dead[key] = now, size


def split_records(records: Sequence[Record]) -> Iterator[Sequence[Record]]:
    """Split the master's records into parts that are small enough for one write to etcd.

    The master may fail between two writes, and no checkout may then be left in etcd with only some
    of its seats. So a part ends only where it is safe: after all records of one decision, such as a
    grant, or after the id of a returned checkout.
    """
    start = 0
    size = 0
    end = 0
    for piece_end, piece_size in _pieces(records):
        if size and size + piece_size > WRITE_BYTES:
            yield records[start:end]
            start, size = end, 0
        end, size = piece_end, size + piece_size
    if records:
        yield records[start:]


def _pieces(records: Sequence[Record]) -> Iterator[tuple[int, int]]:
    """Cut ``records`` into the shortest runs that must each reach etcd in a single write.

    A run ends where the records of the next licensing decision begin, or after the id of a returned
    checkout. So the seats of one grant stay together.

    Yields the end index of each run, and the run's estimated size in bytes. For example, a grant of
    three seats and then a grant of one seat give the end indexes 3 and 4.
    """
    size = 0
    last: Record | None = None
    for position, record in enumerate(records):
        if last and (not isinstance(last, SeatRecord) or last.version != record.version):
            yield position, size
            size = 0
        if isinstance(record, DeadId):
            size += len(record.id)
        elif isinstance(last, SeatRecord) and (last.seq, last.grant) == (record.seq, record.grant):
            # A further seat of the same grant adds only its index to the row.
            size += len("100000,")
        else:
            grant = record.grant
            size += ROW_BYTES + (len((grant.holder_json + grant.nonce).encode()) if grant else 0)
        last = record
    yield len(records), size


def split_rows(rows: Rows) -> Iterator[Rows]:
    """Split changes to etcd keys into parts that are small enough for one write to etcd.

    Deletions come first. Suppose that a seat has passed from checkout A to checkout B. A's etcd key
    is then deleted no later than B's is written, so etcd never shows two holders of the seat.
    """
    part: Rows = {}
    size = 0
    for key, value in sorted(rows.items(), key=lambda row: row[1] is not None):
        if size >= WRITE_BYTES:
            yield part
            part, size = {}, 0
        part[key] = value
        size += ROW_BYTES + len(value or b"")
    yield part


def changes_to_replace(stored: Mapping[str, bytes], copy: Mapping[str, bytes]) -> Rows:
    """Return the changes that make the seat table ``stored`` in etcd equal the local ``copy``."""
    keys = [key for key in {**stored, **copy} if key.startswith((HELD, DEAD))]
    return {key: copy.get(key) for key in keys if copy.get(key) != stored.get(key)}


def changes_to_merge(
    stored: Mapping[str, bytes], copy: Mapping[str, bytes], *, is_foreign: bool = False
) -> Rows:
    """Return the changes that add the seats of a local ``copy`` to the table ``stored`` in etcd.

    This is used when the copy and etcd each have writes that the other lacks. Programs may be using
    the seats of either table, so the holders of both are kept, even if that exceeds the license. If
    both tables use the same seat number, the copy's holder gets another number. The master then
    grants no seat of an overfull pool until enough have been returned.

    A checkout that one table holds is dropped if the other table has recorded its return.

    ``is_foreign`` says that the copy is from another cluster, such as a former single server. In
    that case no checkout in etcd is dropped, and no borrowed seat in the copy is dropped.
    """
    # Returned checkouts are dropped, or a copy from just before a return would bring the seat back.
    # But a foreign copy's borrowed seat stays even if etcd has recorded its return: a client keeps
    # its loan until the cluster that lent the seat has confirmed the return.
    returned: Rows = {} if is_foreign else dict.fromkeys(_returned(stored, copy))
    known = StoredTable()
    known.read({key: value for key, value in stored.items() if key not in returned}, FRESH, 0.0)
    added = {
        key: _seats(value)
        for key, value in copy.items()
        if key.startswith(HELD) and key not in stored
    }
    added = {
        key: seats
        for key, seats in added.items()
        if not known.table.dead(key[len(HELD) :]) or (is_foreign and has_borrowed(seats))
    }
    wanted = {(seat.feature, seat.index) for seats in added.values() for seat in seats}
    indexes: dict[str, Iterator[int]] = {}

    def placed(seat: SeatRecord) -> SeatRecord:
        """Return ``seat``, with an unused seat number if etcd has another holder at its number."""
        pool = seat.feature
        if known.table.seat(pool, seat.index) is None:
            return seat
        unwanted = (
            each for each in indexes.setdefault(pool, count()) if (pool, each) not in wanted
        )
        return replace(seat, index=next(i for i in unwanted if not known.table.seat(pool, i)))

    placed_rows = {key: _value(list(map(placed, seats))) for key, seats in added.items()}
    return dict(_lengthened(stored, copy)) | returned | placed_rows


def _lengthened(
    stored: Mapping[str, bytes], copy: Mapping[str, bytes]
) -> Iterator[tuple[str, bytes | None]]:
    """Find the checkouts that have a longer ttl in the local ``copy`` than in etcd (``stored``).

    For each, this yields its etcd key and a new value with the longer ttl. The client may have been
    told the longer ttl, and use its seat for that long without a renewal. With the shorter ttl, the
    master could free the seat while it is still in use.
    """
    for key, value in stored.items():
        if key.startswith(HELD) and copy.get(key, value) != value:
            seats = _seats(value)
            ttl_s = grant_of(_seats(copy[key])[0]).ttl_s
            if ttl_s > grant_of(seats[0]).ttl_s:
                grant = replace(grant_of(seats[0]), ttl_s=ttl_s)
                yield key, _value([replace(seat, grant=grant) for seat in seats])


def _returned(stored: Mapping[str, bytes], copy: Mapping[str, bytes]) -> Iterator[str]:
    """Yield the etcd key of each checkout that is held in etcd, but returned in the local ``copy``.

    ``stored`` is the seat table in etcd. Checkouts that share their seats under ``DUP_GROUP`` are
    left out, since other programs may still use those seats.
    """
    dead = {each for key, ids in copy.items() if key.startswith(DEAD) for each in from_json(ids)}
    for key, value in stored.items():
        is_dead = key.startswith(HELD) and key[len(HELD) :].removeprefix(SUITE_PREFIX) in dead
        if is_dead and not any(seat.grant and seat.grant.group for seat in _seats(value)):
            yield key


def _seats(value: bytes) -> list[SeatRecord]:
    return [each for each in records_from_json(from_json(value)) if isinstance(each, SeatRecord)]


def _value(seats: Sequence[SeatRecord]) -> bytes | None:
    return to_json(records_to_json(seats)).encode() if seats else None
