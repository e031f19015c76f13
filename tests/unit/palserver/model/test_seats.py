"""The seat table: versions, seats held and free, dead ids (E8, protocol, Identity)."""

from __future__ import annotations

import json
import tracemalloc
from dataclasses import replace

import pytest

from palserver.model.record_codec import record_from_json, record_to_json
from palserver.model.seats import (
    MAX_TOMBSTONES,
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatGrant,
    SeatRecord,
    SeatTable,
    new_grant,
)

POOL = {"RISK": 3}
GRANT = SeatGrant(
    id="a",
    version="1.0",
    count=2,
    holder_json='{"user":"ann","host":"pc7","pid":7}',
    ttl_s=1.5,
    granted_at=12.25,
    nonce="n",
)


def free_of(made, total=3):
    """Return the free seats of a pool of this size."""
    return list(made.free_indexes("RISK", range(total)))


def table(*records: Record) -> SeatTable:
    """Return a table with these records."""
    return SeatTable(POOL, records, now=0.0)


def seats(
    identity: str, version: RecordVersion, *, count: int = 2, first: int = 0, seq: int = 1
) -> tuple[SeatRecord, ...]:
    """Return the records of a checkout."""
    grant = replace(GRANT, id=identity, count=count)
    return tuple(
        SeatRecord(feature="RISK", index=first + index, version=version, seq=seq, grant=grant)
        for index in range(count)
    )


@pytest.mark.parametrize(
    "record",
    [
        *seats("a", RecordVersion(3, 4)),
        replace(seats("a", RecordVersion(3, 4))[0], grant=None),
        CheckoutTombstone(id="a", version=RecordVersion(1, 2)),
    ],
)
def test_every_record_is_the_same_after_json(record: Record) -> None:
    """E7: decoding gives the encoded record."""
    assert record_from_json(record_to_json(record)) == record


@pytest.mark.parametrize(
    "spoilt",
    [
        None,
        [],
        {},
        [1, 1, 1],
        ["a", -1, 1],
        ["a", True, 1],
        ["a", 1, 2**60],
        ["RISK", 0, 1, -1, 1],
        ["RISK", 0, 1, 1, 1, "id"],
    ],
)
def test_an_invalid_record_is_a_value_error(spoilt: object) -> None:
    """Altered state is refused, and not corrected."""
    with pytest.raises(ValueError, match=r"seat table record"):
        record_from_json(spoilt)


def test_a_seat_has_a_record_after_its_first_grant_and_the_lowest_free_is_granted() -> None:
    """E8: a fresh pool has no records, so its size costs nothing."""
    made = table()
    assert made.records() == ()
    made.apply(made.plan_grant(GRANT, "RISK", RecordVersion(1, 2), free_of(made)[:2]), 0.0)
    assert len(made) == len(made.records()) == 2
    assert free_of(made) == [2]


def test_a_seat_may_change_hands_within_one_batch() -> None:
    """E2: a node that was away receives many operations at once."""
    made = table()
    first, second = (
        seats("a", RecordVersion(1, 2)),
        seats("b", RecordVersion(1, 4), count=1, first=1),
    )
    free = [replace(seat, version=RecordVersion(1, 3), grant=None) for seat in first]
    made.apply((*first, *free, *second), 0.0)
    assert made.first_seat("a") is None
    assert made.first_seat("b") == second[0]
    assert free_of(made) == [0, 2]


def test_a_copy_without_records_has_their_seats_free_and_leaves_the_table_as_it_is() -> None:
    """E2: what no later master knows is dropped from a copy, until that is complete."""
    old, new = seats("a", RecordVersion(1, 2), count=1), seats("b", RecordVersion(1, 5), first=1)
    dead = CheckoutTombstone(id="c", version=RecordVersion(1, 6))
    made = table(*old, *new, dead)
    copy = made.copy_without((*new, dead))
    assert copy.records() == old
    assert free_of(copy) == [1, 2]
    assert copy.first_seat("b") is None
    assert copy.get_tombstone("c") is None
    assert free_of(made) == []
    assert made.first_seat("b") == new[0]
    assert made.get_tombstone("c") == dead


@pytest.mark.parametrize("count", [1, 2, 40])
def test_free_seats_are_those_without_a_holder_whatever_came_at_once(count: int) -> None:
    """E8."""
    made = SeatTable({"RISK": 50}, now=0.0)
    made.apply(seats("a", RecordVersion(1, 2), count=count, first=5), 0.0)
    assert free_of(made, 50) == [*range(5), *range(5 + count, 50)]
    made.apply(made.plan_release("a", RecordVersion(1, 3)), 0.0)
    assert free_of(made, 50) == [*range(50)]


def test_a_nonce_that_is_the_id_takes_no_memory() -> None:
    """palclient's checkouts have such a nonce; a node holds a hundred thousand."""
    checkout_id, nonce = (json.loads('"one id"') for _ in range(2))
    assert nonce is not checkout_id
    grant = new_grant(
        checkout_id,
        version="1.0",
        count=1,
        holder_json="{}",
        ttl_s=1.5,
        granted_at=12.25,
        nonce=nonce,
    )
    granted = table().plan_grant(grant, "RISK", RecordVersion(1, 2), [0])[0]
    read = record_from_json(json.loads(json.dumps(record_to_json(granted))))
    assert isinstance(read, SeatRecord)
    for kept in (granted.grant, read.grant):
        assert kept is not None
        assert kept.nonce is kept.id


def test_a_seat_takes_little_memory_also_if_each_has_another_holder() -> None:
    """1 KiB for a lease, of which a master needs a quarter for its end and for peaks."""
    count, lines = 1_000, []
    for index in range(count):
        holder = {"user": f"user{index}", "host": f"pc{index}", "app": "risk", "pid": index}
        grant = replace(GRANT, id=f"{index:036}", count=1, holder_json=json.dumps(holder))
        seat = SeatRecord(
            feature="X", index=index, version=RecordVersion(1, index), seq=index, grant=grant
        )
        lines.append(json.dumps(record_to_json(seat)))
    tracemalloc.start()
    try:
        made = SeatTable(
            {"X": count}, (record_from_json(json.loads(line)) for line in lines), now=0.0
        )
        taken_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken_bytes / len(made) < 768


def test_the_newest_version_of_a_seat_wins_in_whatever_order_it_comes() -> None:
    """E3."""
    old, new = (
        seats("old", RecordVersion(1, 9), count=1),
        seats("new", RecordVersion(2, 2), count=1),
    )
    for order in ((old, new), (new, old)):
        made = table()
        for records in order:
            made.apply(records, 0.0)
        assert made.first_seat("old") is None
        assert made.first_seat("new") is not None


def test_seq_is_remembered_by_a_freed_seat() -> None:
    """Protocol, Identity: seq never decreases, even while the seat is free."""
    made = table(*seats("a", RecordVersion(1, 5), seq=7))
    made.apply(made.plan_release("a", RecordVersion(1, 6)), 0.0)
    assert SeatTable(POOL, made.records(), now=0.0).seq == 7


def test_of_dead_ids_the_oldest_go_first() -> None:
    """Protocol, Identity: at most 10,000."""
    made = table()
    made.apply(
        [
            CheckoutTombstone(id=str(number), version=RecordVersion(1, number))
            for number in range(MAX_TOMBSTONES + 1)
        ],
        0.0,
    )
    assert made.get_tombstone("0") is None
    assert made.get_tombstone("1") is not None
    assert made.get_tombstone(str(MAX_TOMBSTONES)) is not None


def test_a_license_that_shrank_frees_what_is_held_and_grants_no_more_than_it_has() -> None:
    """E8: seats beyond the pool stay with their holders, and are not granted again."""
    made = SeatTable({"RISK": 1}, seats("a", RecordVersion(1, 5)), now=0.0)
    assert free_of(made, 1) == []
    assert made.seats_in_use("RISK") == len(seats("a", RecordVersion(1, 5))) > 1
    made.apply(made.plan_release("a", RecordVersion(1, 6)), 0.0)
    assert free_of(made, 1) == [0]
    assert list(made.held_indexes("RISK")) == []
