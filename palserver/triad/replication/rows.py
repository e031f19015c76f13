"""Convert between seat records and etcd rows, and merge two seat tables. No I/O.

A *row* is an etcd key and its value. ``table/held/ID`` contains all seats of one checkout.
``table/dead/TERM-WRITE`` lists the checkout IDs that were checked in by one write. These
*tombstones* prevent a delayed request from reviving a finished checkout.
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
TOMBSTONES_PREFIX = TABLE_PREFIX + "dead/"

MAX_WRITE_BYTES = 400_000
"""The size at which changes are split into multiple transactions.

This satisfies both limits of `EtcdClient.transact`, 1.5 MiB and 4,096 rows, since each row is
counted as at least `ROW_OVERHEAD_BYTES`.
"""

ROW_OVERHEAD_BYTES = 300
"""The estimated size of a row, excluding the holder's details."""

MAX_PRUNED_ROWS = 16
"""The maximum number of tombstone rows that one write deletes."""

Rows = dict[str, bytes | None]
"""Changes to etcd: the new value of each etcd key, or None to delete that key."""


class SeatTableCache:
    """An in-memory seat table that converts between seat records and etcd rows.

    It mirrors etcd, plus any write in flight. The master decides checkouts on a separate table,
    which also contains grants that are queued for writing. ``now`` is a `clock.elapsed_s` value.
    """

    def __init__(self) -> None:
        self.table = SeatTable({}, now=0.0)
        # (time first seen, number of IDs) for each tombstone row, oldest first.
        self._tombstone_rows: OrderedDict[str, tuple[float, int]] = OrderedDict()
        self._tombstone_count = 0

    def apply_rows(
        self, rows: Mapping[str, bytes | None], version: RecordVersion, now: float
    ) -> None:
        """Update the in-memory seat table from changed etcd keys. None means a deleted key.

        ``version`` identifies the last operation in ``rows``. Raises ValueError for a malformed
        value.
        """
        held: list[SeatRecord] = []
        freed: list[SeatRecord] = []
        tombstones: list[CheckoutTombstone] = []
        for key, value in rows.items():
            if key.startswith(HELD_PREFIX):
                # The row replaces whatever seats this checkout held before.
                freed += self.table.plan_release(key[len(HELD_PREFIX) :], version)
                held += _decode_seats(value) if value else ()
            elif key.startswith(TOMBSTONES_PREFIX):
                ids = from_json(value) if value else ()
                tombstones += [
                    CheckoutTombstone(id=checkout_id, version=version) for checkout_id in ids
                ]
                self._track_tombstone_row(key, len(ids), now)
        # A seat that one row releases and another acquires is not free.
        still_held = {(seat.feature, seat.index) for seat in held} if freed else set()
        freed = [seat for seat in freed if (seat.feature, seat.index) not in still_held]
        self.table.apply([*freed, *held, *tombstones], now)

    def apply_records(
        self, records: Sequence[Record], write_id: WriteId, now: float, *, tombstone_ttl_s: float
    ) -> Rows:
        """Apply the master's changes in memory, and return the etcd keys to put or delete (None).

        Each affected checkout has one key. The IDs of finished checkouts share one tombstone key,
        which is named after ``write_id``. Tombstones older than ``tombstone_ttl_s`` are pruned.
        """
        changed_ids: dict[str, None] = {}
        tombstones = []
        for record in records:
            if isinstance(record, CheckoutTombstone):
                tombstones.append(record.id)
                continue
            # Both the seat's previous holder and its new holder are affected.
            for seat in (self.table.get_seat(record.feature, record.index), record):
                if seat and seat.grant:
                    changed_ids[seat.grant.id] = None
        held_before = set(filter(self.table.first_seat, changed_ids))
        self.table.apply(records, now)
        rows: Rows = {}
        for checkout_id in changed_ids:
            # Skip a checkout that starts and ends within this write. Deleting a nonexistent key
            # produces no watch event, so standbys would see an incomplete write and reload.
            if checkout_id in held_before or self.table.first_seat(checkout_id):
                seats = self.table.seats_held_by(checkout_id)
                rows[HELD_PREFIX + checkout_id] = _encode_seats(seats)
        if tombstones:
            self._prune_tombstone_rows(rows, now, tombstone_ttl_s)
            key = f"{TOMBSTONES_PREFIX}{write_id.term:010}-{write_id.writes:012}"
            rows[key] = to_json(tombstones).encode()
            self._track_tombstone_row(key, len(tombstones), now)
        return rows

    def _prune_tombstone_rows(self, rows: Rows, now: float, ttl_s: float) -> None:
        """Add deletions to ``rows`` for the oldest tombstones, if expired or over the limit."""
        for _ in range(min(MAX_PRUNED_ROWS, len(self._tombstone_rows))):
            key, (seen_at, size) = next(iter(self._tombstone_rows.items()))
            if now < seen_at + ttl_s and self._tombstone_count - size < MAX_TOMBSTONES:
                break
            rows[key] = None
            self._track_tombstone_row(key, 0, now)

    def _track_tombstone_row(self, key: str, size: int, now: float) -> None:
        """Record a tombstone row's age and ID count for pruning. A ``size`` of 0 removes it."""
        self._tombstone_count += size - self._tombstone_rows.pop(key, (now, 0))[1]
        if size:
            self._tombstone_rows[key] = now, size


def split_records(records: Sequence[Record]) -> Iterator[Sequence[Record]]:
    """Split records into batches that each fit in one etcd transaction.

    Batches end only between atomic groups of records, so that a crash between two transactions
    cannot leave a checkout with only some of its seats.
    """
    start = 0
    size = 0
    end = 0
    for group_end, group_size in _atomic_groups(records):
        if size and size + group_size > MAX_WRITE_BYTES:
            yield records[start:end]
            start = end
            size = 0
        end = group_end
        size += group_size
    if records:
        yield records[start:]


def _atomic_groups(records: Sequence[Record]) -> Iterator[tuple[int, int]]:
    """Yield the end index and estimated bytes of each group that must be committed atomically.

    The seat records of one operation, such as a grant, share a version and form one group. A
    tombstone also ends a group. For example, grants of three seats and one seat end at 3 and 4.
    """
    size = 0
    previous_seat: SeatRecord | None = None
    for position, record in enumerate(records):
        continues_group = previous_seat and previous_seat.version == record.version
        if position > 0 and not continues_group:
            yield position, size
            size = 0
        if isinstance(record, CheckoutTombstone):
            size += len(record.id)
            previous_seat = None
            continue
        if previous_seat and (previous_seat.seq, previous_seat.grant) == (record.seq, record.grant):
            # Another seat of the same grant adds only its index, of up to six digits.
            size += len("100000,")
        else:
            size += ROW_OVERHEAD_BYTES
            if grant := record.grant:
                size += len((grant.holder_json + grant.nonce).encode())
        previous_seat = record
    yield len(records), size


def split_rows(rows: Rows) -> Iterator[Rows]:
    """Split key changes into batches that each fit in one etcd transaction.

    Deletions (None values) come first, so that a seat that moves between checkouts never has two
    holders in etcd.
    """
    batch: Rows = {}
    size = 0
    for key, value in sorted(rows.items(), key=lambda row: row[1] is not None):
        if size >= MAX_WRITE_BYTES:
            yield batch
            batch = {}
            size = 0
        batch[key] = value
        size += ROW_OVERHEAD_BYTES + len(value or b"")
    yield batch


def changes_to_replace(etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes]) -> Rows:
    """Return the changes that make the seat table in etcd identical to the local copy."""
    keys = [
        key
        for key in {**etcd_rows, **local_rows}
        if key.startswith((HELD_PREFIX, TOMBSTONES_PREFIX))
    ]
    return {key: local_rows.get(key) for key in keys if local_rows.get(key) != etcd_rows.get(key)}


def changes_to_merge(
    etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes], *, is_foreign: bool = False
) -> Rows:
    """Return the changes that merge a diverged local copy into the seat table in etcd.

    Clients may be using seats from either table, so all holders are kept, even if that exceeds the
    license. The master then denies checkouts until enough seats are checked in. A checkout is
    dropped if the other table has its tombstone, so that the merge does not revive it.

    If the copy is from another cluster (``is_foreign``), nothing is deleted from etcd. Seats that
    were borrowed from that cluster for offline use are also kept despite a tombstone, because the
    client holds them until the issuing cluster confirms the check-in.
    """
    deletions: Rows = {} if is_foreign else dict.fromkeys(_find_checked_in(etcd_rows, local_rows))
    remaining = {key: value for key, value in etcd_rows.items() if key not in deletions}
    etcd_cache = SeatTableCache()
    etcd_cache.apply_rows(remaining, INITIAL_VERSION, now=0.0)
    new_checkouts = {}
    for key, value in local_rows.items():
        if key.startswith(HELD_PREFIX) and key not in etcd_rows:
            seats = _decode_seats(value)
            tombstone = etcd_cache.table.get_tombstone(key.removeprefix(HELD_PREFIX))
            if not tombstone or (is_foreign and has_borrowed_seat(seats)):
                new_checkouts[key] = seats
    additions = _encode_without_conflicts(new_checkouts, etcd_cache.table)
    return dict(_rows_with_longer_local_ttl(etcd_rows, local_rows)) | deletions | additions


def _encode_without_conflicts(checkouts: Mapping[str, list[SeatRecord]], table: SeatTable) -> Rows:
    """Encode checkouts to be merged into ``table``, renumbering seats that are already held."""
    # A renumbered seat must not collide with another incoming seat either.
    reserved = {(seat.feature, seat.index) for seats in checkouts.values() for seat in seats}
    counters: dict[str, Iterator[int]] = {}

    def relocate(seat: SeatRecord) -> SeatRecord:
        feature = seat.feature
        if table.get_seat(feature, seat.index) is None:
            return seat
        indexes = counters.setdefault(feature, count())
        index = next(indexes)
        while (feature, index) in reserved or table.get_seat(feature, index):
            index = next(indexes)
        return replace(seat, index=index)

    return {key: _encode_seats(list(map(relocate, seats))) for key, seats in checkouts.items()}


def _rows_with_longer_local_ttl(
    etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes]
) -> Iterator[tuple[str, bytes | None]]:
    """Yield an updated row for each checkout whose TTL is longer in the local copy than in etcd.

    The client may be relying on the longer TTL, so the shorter one could expire a seat in use.
    """
    for key, value in etcd_rows.items():
        if key.startswith(HELD_PREFIX) and local_rows.get(key, value) != value:
            seats = _decode_seats(value)
            # All seats of a checkout share one grant.
            local_grant = require_grant(_decode_seats(local_rows[key])[0])
            etcd_grant = require_grant(seats[0])
            if local_grant.ttl_s > etcd_grant.ttl_s:
                grant = replace(etcd_grant, ttl_s=local_grant.ttl_s)
                yield key, _encode_seats([replace(seat, grant=grant) for seat in seats])


def _find_checked_in(
    etcd_rows: Mapping[str, bytes], local_rows: Mapping[str, bytes]
) -> Iterator[str]:
    """Yield the etcd keys to delete in a merge: checkouts that ``local_rows`` shows as released.

    Skips seats that several clients share (``DUP_GROUP``), since the others may still be running.
    """
    checked_in_ids: set[str] = set()
    for key, value in local_rows.items():
        if key.startswith(TOMBSTONES_PREFIX):
            checked_in_ids.update(from_json(value))
    for key, value in etcd_rows.items():
        checkout_id = key.removeprefix(HELD_PREFIX).removeprefix(SUITE_PREFIX)
        if key.startswith(HELD_PREFIX) and checkout_id in checked_in_ids:
            is_shared = any(seat.grant and seat.grant.group for seat in _decode_seats(value))
            if not is_shared:
                yield key


def _decode_seats(value: bytes) -> list[SeatRecord]:
    return [item for item in records_from_json(from_json(value)) if isinstance(item, SeatRecord)]


def _encode_seats(seats: Sequence[SeatRecord]) -> bytes | None:
    return to_json(records_to_json(seats)).encode() if seats else None
