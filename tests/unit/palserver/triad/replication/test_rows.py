"""Converting seat records to etcd rows, and merging two seat tables."""

import random
from contextlib import closing
from dataclasses import replace

import pytest

from palclient import ConfigError
from palserver.model.seats import (
    INITIAL_VERSION,
    MAX_TOMBSTONES,
    CheckoutTombstone,
    RecordVersion,
    SeatGrant,
    SeatRecord,
    first_fencing_token,
)
from palserver.triad.etcd.client import KeyValue
from palserver.triad.replication.lineage import (
    DEFAULT_CREATION_TIME_S,
    LAST_WRITE_KEY,
    MAX_HISTORY_TERMS,
    META_KEY,
    WRITE_SIZE_KEY,
    SeatTableLineage,
    SeatTableMetadata,
    WriteId,
)
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE, LocalSeatTableCopy
from palserver.triad.replication.migration import open_local_copy
from palserver.triad.replication.replica import _can_apply_incrementally
from palserver.triad.replication.rows import SeatTableCache, changes_to_merge, split_records


def make_seat(index, op, holder=None, holder_json="{}"):
    """Return the record that operation number ``op`` writes for a seat. No holder frees it."""
    grant = holder and SeatGrant(
        id=holder, version="1", count=2, holder_json=holder_json, ttl_s=9.0, granted_at=1.0
    )
    return SeatRecord(feature="F", index=index, version=RecordVersion(1, op), seq=op, grant=grant)


def to_rows(records, cache=None, write_number=1):
    """Apply records to a cache, by default an empty one, and return the changed etcd rows."""
    return (cache or SeatTableCache()).apply_records(
        records, WriteId(1, write_number), 0.0, tombstone_ttl_s=60
    )


def holders_by_seat(cache):
    """Return the checkout ID that holds each seat index of feature F."""
    return {
        index: cache.table.get_seat("F", index).grant.id for index in cache.table.held_indexes("F")
    }


@pytest.mark.parametrize("seed", range(10))
def test_incremental_and_full_replication_match_master_table(seed):
    """Seats change holders at random, and the standby may receive several writes at once."""
    rng = random.Random(seed)
    master = SeatTableCache()
    standby = SeatTableCache()
    etcd_rows = {}
    pending_rows = {}
    for op in range(1, 100):
        records = [
            make_seat(index, op, rng.choice([None, *"abc"])) for index in rng.sample(range(6), 3)
        ]
        pending_rows |= to_rows(records, master, op)
        if rng.random() < 0.5:
            standby.apply_rows(pending_rows, RecordVersion(1, op), 0.0)
            etcd_rows |= pending_rows
            pending_rows = {}
            reloaded = SeatTableCache()
            reloaded.apply_rows(
                {key: value for key, value in etcd_rows.items() if value}, INITIAL_VERSION, 0.0
            )
            assert holders_by_seat(standby) == holders_by_seat(reloaded) == holders_by_seat(master)


def test_tombstone_rows_are_pruned_at_limit_before_they_expire():
    master = SeatTableCache()
    etcd_rows = {}
    for op in range(30):
        tombstones = [
            CheckoutTombstone(id=f"{op}-{number}", version=RecordVersion(1, op))
            for number in range(1000)
        ]
        etcd_rows |= to_rows(tombstones, master, op)
    # Each write adds one row of 1,000 IDs after pruning. Deleted rows are None.
    assert len(list(filter(None, etcd_rows.values()))) == MAX_TOMBSTONES // 1000 + 1


def test_split_records_fits_etcd_limit_without_splitting_checkouts():
    holder_json = '"\\u4e00"' * 500
    # 1,000 checkouts of two seats each, so every batch must have an even length.
    records = [
        make_seat(index, op=index // 2, holder=str(index // 2), holder_json=holder_json)
        for index in range(2000)
    ]
    batches = list(split_records(records))
    assert [record for batch in batches for record in batch] == records
    assert {len(batch) % 2 for batch in batches} == {0}
    assert max(sum(map(len, to_rows(batch).values())) for batch in batches) < 1_000_000


def test_merge_keeps_both_holders_of_seat_but_drops_checked_in_one():
    """a and b both hold seat 0, so b is moved. etcd knows that d has checked in."""
    etcd_rows = to_rows(
        [make_seat(0, op=1, holder="a"), CheckoutTombstone(id="d", version=INITIAL_VERSION)]
    )
    local_rows = to_rows(
        [
            make_seat(0, op=1, holder="b"),
            make_seat(1, op=2, holder="c"),
            make_seat(2, op=3, holder="d"),
        ]
    )
    merged = SeatTableCache()
    merged.apply_rows(etcd_rows | changes_to_merge(etcd_rows, local_rows), INITIAL_VERSION, 0.0)
    assert holders_by_seat(merged) == {0: "a", 1: "c", 2: "b"}


def test_lineage_contains_lost_write_only_after_merge():
    term_1 = start_term(SeatTableLineage(), 1)
    # Another copy has one more write in term 1, which the master of term 2 never saw.
    ahead = SeatTableLineage(term_1.last_write._replace(writes=1), term_1.meta)
    term_2 = start_term(term_1, 2)
    assert term_2.contains(term_1.last_write) is True
    assert term_2.contains(ahead.last_write) is False

    merged = SeatTableLineage(term_2.last_write, term_2.merge_metadata(ahead, wall_s=7.0))
    assert merged.contains(ahead.last_write)


def start_term(lineage, term):
    """Return the lineage after a master is elected for this term."""
    return lineage.with_new_term(term, servers=["a"], wall_s=5.0, local_meta=SeatTableMetadata())


def test_writes_of_pruned_terms_are_assumed_to_be_contained():
    lineage = start_term(SeatTableLineage(), 1)
    first_write = lineage.last_write
    for term in range(2, 2 * MAX_HISTORY_TERMS):
        lineage = start_term(lineage, term)
    assert lineage.contains(first_write)
    assert len(lineage.meta.history) == MAX_HISTORY_TERMS
    # The pruned history also survives serialization.
    assert SeatTableLineage().with_changes(lineage.to_rows()) == lineage


def test_newer_metadata_schema_is_rejected():
    with pytest.raises(ValueError, match="schema 2"):
        SeatTableLineage().with_changes({META_KEY: b'{"schema": 2}'})


def test_unknown_metadata_key_is_ignored():
    rows = {META_KEY: b'{"schema": 1, "cluster": "c", "added_later": [1]}'}
    assert SeatTableLineage().with_changes(rows).meta == SeatTableMetadata(cluster="c")


def test_copy_recovers_from_corrupt_file_and_full_disk(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).write_bytes(b"x" * 5000)
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        # Simulate a full disk.
        copy._db.execute("PRAGMA max_page_count = 3")
        copy.update({"a": b"1" * 50_000})
        assert "full" in copy.write_error

        # Free up space, and skip the retry delay. The next update also saves the failed one.
        copy._db.execute("PRAGMA max_page_count = 100")
        copy._retry_at = 0.0
        copy.update({"b": b"2"})
        assert not copy.write_error
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        assert set(copy.rows()) == {"a", "b"}


def test_unopenable_local_copy_raises_config_error_with_advice(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).mkdir()
    with pytest.raises(ConfigError, match=f"Cannot use .*{LOCAL_COPY_FILE}") as exc_info:
        open_local_copy(tmp_path)
    assert "path is a writable file" in exc_info.value.advice


def make_watch_events(*writes):
    """Return the events that an etcd watch delivers for these writes, one revision per write."""
    return [
        KeyValue(key, value or b"", create_revision=1, mod_revision=revision, lease=0)
        for revision, rows in enumerate(writes)
        for key, value in rows.items()
    ]


@pytest.fixture
def writes():
    """The etcd rows of four consecutive writes: an election, two grants and another election."""
    term_1 = SeatTableLineage().with_new_term(1, ["a"], 5.0, SeatTableMetadata())
    grants = [
        {
            f"table/held/{number}": b"[]",
            LAST_WRITE_KEY: term_1.last_write._replace(writes=number).encode(),
            WRITE_SIZE_KEY: b"2",
        }
        for number in (1, 2)
    ]
    term_2 = term_1.with_changes(grants[-1]).with_new_term(2, ["a"], 6.0, SeatTableMetadata())
    return [term_1.to_rows(), *grants, term_2.to_rows()]


def test_complete_watch_events_are_applied_without_reload(writes):
    assert _can_apply_incrementally(SeatTableLineage(), make_watch_events(*writes))


def test_write_missing_from_watch_forces_reload(writes):
    # Only a later write reveals a gap, so the last one is never dropped.
    for missing in range(len(writes) - 1):
        events = make_watch_events(*writes[:missing], *writes[missing + 1 :])
        assert not _can_apply_incrementally(SeatTableLineage(), events)


def test_single_row_missing_from_watch_forces_reload(writes):
    events = make_watch_events(*writes)
    # Drop each row after the first election in turn, except for the optional row count.
    for missing in events:
        if missing.key != WRITE_SIZE_KEY and missing.mod_revision > 0:
            received = [event for event in events if event is not missing]
            assert not _can_apply_incrementally(SeatTableLineage(), received), missing


def test_writes_without_row_count_are_applied_without_reload(writes):
    """A master of release 0.2 does not record how many rows it writes."""
    events = [event for event in make_watch_events(*writes) if event.key != WRITE_SIZE_KEY]
    assert _can_apply_incrementally(SeatTableLineage(), events)


def test_checkout_and_checkin_within_one_write_produce_no_row():
    """Deleting a missing key causes no watch event, so standbys would see a gap and reload."""
    assert to_rows([make_seat(0, op=1, holder="a"), make_seat(0, op=2, holder=None)]) == {}


def test_merge_frees_seat_that_local_copy_shows_as_checked_in():
    """etcd may have been restored by a standby that had missed the check-in."""
    etcd_rows = to_rows([make_seat(0, op=1, holder="a"), make_seat(1, op=2, holder="b")])
    local_rows = to_rows(
        [make_seat(0, op=3, holder="c"), CheckoutTombstone(id="a", version=INITIAL_VERSION)]
    )
    merged = SeatTableCache()
    merged.apply_rows(etcd_rows | changes_to_merge(etcd_rows, local_rows), INITIAL_VERSION, 0.0)
    assert holders_by_seat(merged) == {0: "c", 1: "b"}


@pytest.mark.parametrize(
    "founded_s", [0.0, DEFAULT_CREATION_TIME_S + 5e7], ids=["grown", "founded"]
)
def test_term_after_restore_increases_with_time_and_tolerates_bad_clock(founded_s):
    """Restoring the same backup twice must not reuse a term."""
    backup = SeatTableLineage(WriteId(term=7, token="t"), SeatTableMetadata(founded_s=founded_s))  # noqa: S106 - no secret
    now_s = DEFAULT_CREATION_TIME_S + 6e7
    # The term grows by one every two minutes.
    assert backup.term_after_restore(now_s + 3600) > backup.term_after_restore(now_s) + 20
    # With a clock in 1970, it still skips 1,000 terms.
    assert backup.term_after_restore(0.0) > 1000
    # With a clock in the far future, fencing tokens still have room to increase.
    far_future_term = backup.term_after_restore(1e11)
    assert first_fencing_token(far_future_term + 1) > first_fencing_token(far_future_term)


def test_first_election_without_metadata_row_counts_as_gap():
    """A copy that missed the cluster ID would give the triad a new one after a restore."""
    empty = SeatTableLineage()
    elected = empty.with_new_term(1, servers=["a", "b", "c"], wall_s=0.0, local_meta=empty.meta)
    assert empty.with_changes(elected.to_rows()).directly_follows(empty)

    without_metadata = empty.with_changes({LAST_WRITE_KEY: elected.last_write.encode()})
    assert not without_metadata.directly_follows(empty)


def test_merge_keeps_longer_lease_ttl():
    """The client may be relying on the longer TTL, whichever table has it."""
    short = make_seat(0, op=1, holder="a")
    longer = replace(short, grant=replace(short.grant, ttl_s=300.0))
    short_rows = to_rows([short])
    longer_rows = to_rows([longer])
    assert changes_to_merge(etcd_rows=short_rows, local_rows=longer_rows) == longer_rows
    assert changes_to_merge(etcd_rows=longer_rows, local_rows=short_rows) == {}
