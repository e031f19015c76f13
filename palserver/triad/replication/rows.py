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
    INITIAL_VERSION,
    MAX_TOMBSTONES,
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatRecord,
    SeatTable,
    has_borrowed_seat,
    require_grant,
)
from palserver.triad.replication.lineage import TABLE_PREFIX, WriteId

HELD_PREFIX = TABLE_PREFIX + "held/"
RETIRED_PREFIX = TABLE_PREFIX + "dead/"

MAX_WRITE_BYTES = 400_000
"""The size at which the master's changes are split into several writes to etcd.

It keeps a write within both limits of `Etcd.transact`: 1.5 MiB, and 4,096 rows, since each row
counts as at least `ROW_OVERHEAD_BYTES`.
"""

ROW_OVERHEAD_BYTES = 300
"""The estimated size of a row, without the text about its holder."""

MAX_PRUNED_ROWS = 16
"""How many old rows with the ids of returned checkouts one write deletes at most."""

Rows = dict[str, bytes | None]
"""Changes to etcd: the new value of each etcd key, or None to delete that key."""


class SeatTableCache:
    """A seat table in memory that converts between seat records and *rows*: etcd keys with values.

    It holds the seats as etcd stores them, including a write that is under way. It is not the table
    on which the master decides checkouts, which also has grants that still wait to be written. In
    all methods, ``now`` is a reading of `clock.elapsed_s`.
    """

    def __init__(self) -> None:
        self.table = SeatTable({}, now=0.0)
        # When each row of dead ids was first seen, and how many it has.
        self._retired_rows: OrderedDict[str, tuple[float, int]] = OrderedDict()
        self._retired_id_count = 0

    def apply_rows(
        self, rows: Mapping[str, bytes | None], version: RecordVersion, now: float
    ) -> None:
        """Update this seat table from keys and values (``rows``) that were read from etcd.

        A value of None stands for a deleted etcd key. ``version`` identifies the master's last
        decision that the rows contain. Raises ValueError for a value that cannot be parsed.
        """
        held: list[SeatRecord] = []
        freed: list[SeatRecord] = []
        dead: list[CheckoutTombstone] = []
        for key, value in rows.items():
            if key.startswith(HELD_PREFIX):
                freed += self.table.plan_release(key[len(HELD_PREFIX) :], version)
                held += _decode_seats(value) if value else ()
            elif key.startswith(RETIRED_PREFIX):
                ids = from_json(value) if value else ()
                dead += [CheckoutTombstone(id=each, version=version) for each in ids]
                self._track_retired_row(key, len(ids), now)
        # A seat that one row gives up and another one takes is not free.
        kept = {(seat.feature, seat.index) for seat in held} if freed else set()
        freed = [seat for seat in freed if (seat.feature, seat.index) not in kept]
        self.table.apply([*freed, *held, *dead], now)

    def apply_records(
        self, records: Sequence[Record], write_id: WriteId, now: float, *, retired_id_ttl_s: float
    ) -> Rows:
        """Apply the master's changed ``records``, and return the changes to write to etcd.

        The result maps etcd keys to their new values, or to None for a deletion. The ids of newly
        returned checkouts go into one etcd key, which is named after ``write_id``. The result may
        also delete earlier keys of that kind, once they are ``dead_s`` seconds old.
        """
        changed: dict[str, None] = {}
        dead = []
        for record in records:
            if isinstance(record, CheckoutTombstone):
                dead.append(record.id)
                continue
            for seat in (self.table.get_seat(record.feature, record.index), record):
                if seat and seat.grant:
                    changed[seat.grant.id] = None
        stored = set(filter(self.table.first_seat, changed))
        self.table.apply(records, now)
        # A checkout that comes and goes within this write has never had a row. etcd reports no
        # event for the deletion of an absent key, so the standbys would count a row too few, and
        # load the table again.
        ids = [each for each in changed if each in stored or self.table.first_seat(each)]
        rows: Rows = {
            HELD_PREFIX + each: _encode_seats(self.table.seats_held_by(each)) for each in ids
        }
        if dead:
            for _ in range(min(MAX_PRUNED_ROWS, len(self._retired_rows))):
                key, (since, size) = next(iter(self._retired_rows.items()))
                if (
                    now < since + retired_id_ttl_s
                    and self._retired_id_count - size < MAX_TOMBSTONES
                ):
                    break
                rows[key] = None
                self._track_retired_row(key, 0, now)
            key = f"{RETIRED_PREFIX}{write_id.term:010}-{write_id.writes:012}"
            rows[key] = to_json(dead).encode()
            self._track_retired_row(key, len(dead), now)
        return rows

    def _track_retired_row(self, key: str, size: int, now: float) -> None:
        """Update the count of returned checkouts whose ids are stored in etcd.

        ``key`` is an etcd key with a list of such ids, and ``size`` is the length of that list. A
        ``size`` of 0 means that the etcd key was deleted. ``now`` is noted, so that the etcd key
        can be deleted when it is old.
        """
        self._retired_id_count += size - self._retired_rows.pop(key, (now, 0))[1]
        if size:
            self._retired_rows[key] = now, size


def split_records(records: Sequence[Record]) -> Iterator[Sequence[Record]]:
    """Split the master's records into parts that are small enough for one write to etcd.

    The master may fail between two writes, and no checkout may then be left in etcd with only some
    of its seats. So a part ends only where it is safe: after all records of one decision, such as a
    grant, or after the id of a returned checkout.
    """
    start = 0
    size = 0
    end = 0
    for piece_end, piece_size in _atomic_groups(records):
        if size and size + piece_size > MAX_WRITE_BYTES:
            yield records[start:end]
            start, size = end, 0
        end, size = piece_end, size + piece_size
    if records:
        yield records[start:]


def _atomic_groups(records: Sequence[Record]) -> Iterator[tuple[int, int]]:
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
        if isinstance(record, CheckoutTombstone):
            size += len(record.id)
        elif isinstance(last, SeatRecord) and (last.seq, last.grant) == (record.seq, record.grant):
            # A further seat of the same grant adds only its index to the row.
            size += len("100000,")
        else:
            grant = record.grant
            size += ROW_OVERHEAD_BYTES + (
                len((grant.holder_json + grant.nonce).encode()) if grant else 0
            )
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
        if size >= MAX_WRITE_BYTES:
            yield part
            part, size = {}, 0
        part[key] = value
        size += ROW_OVERHEAD_BYTES + len(value or b"")
    yield part


def changes_to_replace(etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes]) -> Rows:
    """Return the changes that make the seat table ``stored`` in etcd equal the local ``copy``."""
    keys = [
        key for key in {**etcd_rows, **local_rows} if key.startswith((HELD_PREFIX, RETIRED_PREFIX))
    ]
    return {key: local_rows.get(key) for key in keys if local_rows.get(key) != etcd_rows.get(key)}


def changes_to_merge(
    etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes], *, is_foreign: bool = False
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
    returned: Rows = {} if is_foreign else dict.fromkeys(_find_checked_in(etcd_rows, local_rows))
    known = SeatTableCache()
    known.apply_rows(
        {key: value for key, value in etcd_rows.items() if key not in returned},
        INITIAL_VERSION,
        0.0,
    )
    added = {
        key: _decode_seats(value)
        for key, value in local_rows.items()
        if key.startswith(HELD_PREFIX) and key not in etcd_rows
    }
    added = {
        key: seats
        for key, seats in added.items()
        if not known.table.get_tombstone(key[len(HELD_PREFIX) :])
        or (is_foreign and has_borrowed_seat(seats))
    }
    wanted = {(seat.feature, seat.index) for seats in added.values() for seat in seats}
    indexes: dict[str, Iterator[int]] = {}

    def placed(seat: SeatRecord) -> SeatRecord:
        """Return ``seat``, with an unused seat number if etcd has another holder at its number."""
        pool = seat.feature
        if known.table.get_seat(pool, seat.index) is None:
            return seat
        unwanted = (
            each for each in indexes.setdefault(pool, count()) if (pool, each) not in wanted
        )
        return replace(seat, index=next(i for i in unwanted if not known.table.get_seat(pool, i)))

    placed_rows = {key: _encode_seats(list(map(placed, seats))) for key, seats in added.items()}
    return dict(_extend_ttls(etcd_rows, local_rows)) | returned | placed_rows


def _extend_ttls(
    stored: Mapping[str, bytes], copy: Mapping[str, bytes]
) -> Iterator[tuple[str, bytes | None]]:
    """Find the checkouts that have a longer ttl in the local ``copy`` than in etcd (``stored``).

    For each, this yields its etcd key and a new value with the longer ttl. The client may have been
    told the longer ttl, and use its seat for that long without a renewal. With the shorter ttl, the
    master could free the seat while it is still in use.
    """
    for key, value in stored.items():
        if key.startswith(HELD_PREFIX) and copy.get(key, value) != value:
            seats = _decode_seats(value)
            ttl_s = require_grant(_decode_seats(copy[key])[0]).ttl_s
            if ttl_s > require_grant(seats[0]).ttl_s:
                grant = replace(require_grant(seats[0]), ttl_s=ttl_s)
                yield key, _encode_seats([replace(seat, grant=grant) for seat in seats])


def _find_checked_in(stored: Mapping[str, bytes], copy: Mapping[str, bytes]) -> Iterator[str]:
    """Yield the etcd key of each checkout that is held in etcd, but returned in the local ``copy``.

    ``stored`` is the seat table in etcd. Checkouts that share their seats under ``DUP_GROUP`` are
    left out, since other programs may still use those seats.
    """
    dead = {
        each
        for key, ids in copy.items()
        if key.startswith(RETIRED_PREFIX)
        for each in from_json(ids)
    }
    for key, value in stored.items():
        is_dead = (
            key.startswith(HELD_PREFIX)
            and key[len(HELD_PREFIX) :].removeprefix(SUITE_PREFIX) in dead
        )
        if is_dead and not any(seat.grant and seat.grant.group for seat in _decode_seats(value)):
            yield key


def _decode_seats(value: bytes) -> list[SeatRecord]:
    return [each for each in records_from_json(from_json(value)) if isinstance(each, SeatRecord)]


def _encode_seats(seats: Sequence[SeatRecord]) -> bytes | None:
    return to_json(records_to_json(seats)).encode() if seats else None
