"""The seat table as rows, and the descent of tables. No etcd is needed."""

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


def seat(index, op, holder=None, text="{}"):
    """Return a seat of F; free without a holder."""
    grant = holder and SeatGrant(
        id=holder, version="1", count=2, holder_json=text, ttl_s=9.0, granted_at=1.0
    )
    return SeatRecord(feature="F", index=index, version=RecordVersion(1, op), seq=op, grant=grant)


def rows_of(records, stored=None, number=1):
    """Return the rows of one write."""
    return (stored or SeatTableCache()).apply_records(
        records, WriteId(1, number), 0.0, tombstone_ttl_s=60
    )


def holders(stored):
    """Return who has each seat."""
    return {
        index: stored.table.get_seat("F", index).grant.id
        for index in stored.table.held_indexes("F")
    }


@pytest.mark.parametrize("seed", range(10))
def test_a_standby_and_a_newcomer_have_the_table_of_the_master(seed):
    """Seats change hands in every way, and a watch delivers several writes at once."""
    rng, master, standby, etcd, unseen = (
        random.Random(seed),
        SeatTableCache(),
        SeatTableCache(),
        {},
        {},
    )
    for op in range(1, 100):
        records = [seat(index, op, rng.choice([None, *"abc"])) for index in rng.sample(range(6), 3)]
        unseen |= rows_of(records, master, op)
        if rng.random() < 0.5:
            standby.apply_rows(unseen, RecordVersion(1, op), 0.0)
            etcd, unseen, newcomer = etcd | unseen, {}, SeatTableCache()
            newcomer.apply_rows(
                {key: value for key, value in etcd.items() if value}, INITIAL_VERSION, 0.0
            )
            assert holders(standby) == holders(newcomer) == holders(master)


def test_rows_of_dead_ids_do_not_pile_up():
    """Even if none is old."""
    master, etcd = SeatTableCache(), {}
    for op in range(30):
        dead = [
            CheckoutTombstone(id=f"{op}-{each}", version=RecordVersion(1, op))
            for each in range(1000)
        ]
        etcd |= rows_of(dead, master, op)
    assert len(list(filter(None, etcd.values()))) == MAX_TOMBSTONES // 1000 + 1


def test_a_large_batch_is_cut_between_decisions():
    """Each part fits into a request to etcd."""
    text = '"\\u4e00"' * 500
    records = [seat(index, index // 2, str(index // 2), text) for index in range(2000)]
    parts = list(split_records(records))
    assert [record for part in parts for record in part] == records
    assert {len(part) % 2 for part in parts} == {0}
    assert max(sum(map(len, rows_of(part).values())) for part in parts) < 1_000_000


def test_a_merge_counts_both_holders_of_a_seat():
    """But not one who has returned it."""
    stored = rows_of([seat(0, 1, "a"), CheckoutTombstone(id="d", version=INITIAL_VERSION)])
    copy = rows_of([seat(0, 1, "b"), seat(1, 2, "c"), seat(2, 3, "d")])
    merged = SeatTableCache()
    merged.apply_rows(stored | changes_to_merge(stored, copy), INITIAL_VERSION, 0.0)
    assert holders(merged) == {0: "a", 1: "c", 2: "b"}


def test_a_table_knows_the_writes_that_it_lacks():
    """Also after further terms; of very old ones it assumes that it has them."""
    lineage = SeatTableLineage().with_new_term(1, ["a"], 5.0, SeatTableMetadata())
    first, lost = (
        lineage.last_write,
        SeatTableLineage(lineage.last_write._replace(writes=1), lineage.meta),
    )
    lineage = lineage.with_new_term(2, ["a"], 6.0, SeatTableMetadata())
    assert lineage.contains(first) is True
    assert lineage.contains(lost.last_write) is False
    assert SeatTableLineage(lineage.last_write, lineage.merge_metadata(lost, 7.0)).contains(
        lost.last_write
    )
    for term in range(3, 2 * MAX_HISTORY_TERMS):
        lineage = lineage.with_new_term(term, ["a"], 8.0, SeatTableMetadata())
    assert lineage.contains(first)
    assert len(lineage.meta.history) == MAX_HISTORY_TERMS
    assert SeatTableLineage().with_changes(lineage.to_rows()) == lineage


def test_a_later_schema_is_refused():
    """It would be misread."""
    with pytest.raises(ValueError, match="schema 2"):
        SeatTableLineage().with_changes({META_KEY: b'{"schema": 2}'})


def test_unknown_metadata_key_is_ignored():
    rows = {META_KEY: b'{"schema": 1, "cluster": "c", "added_later": [1]}'}
    assert SeatTableLineage().with_changes(rows).meta == SeatTableMetadata(cluster="c")


def test_a_damaged_or_full_copy_stops_nothing(tmp_path):
    """What could not be written follows later."""
    (tmp_path / LOCAL_COPY_FILE).write_bytes(b"x" * 5000)
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        copy._db.execute("PRAGMA max_page_count = 3")
        copy.update({"a": b"1" * 50_000})
        assert "full" in copy.write_error
        copy._db.execute("PRAGMA max_page_count = 100")
        copy._retry_at = 0.0
        copy.update({"b": b"2"})
        assert not copy.write_error
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        assert set(copy.rows()) == {"a", "b"}


def test_a_copy_that_cannot_be_opened_is_named_with_a_remedy(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).mkdir()
    with pytest.raises(ConfigError, match=f"Cannot use .*{LOCAL_COPY_FILE}") as caught:
        open_local_copy(tmp_path)
    assert "path is a writable file" in caught.value.advice


def changes_of(*writes):
    """Return what a watch delivers for these writes."""
    return [
        KeyValue(key, value or b"", 1, revision, 0)
        for revision, rows in enumerate(writes)
        for key, value in rows.items()
    ]


def test_a_standby_notices_each_event_that_its_watch_has_lost():
    """A whole write, also the last of a term; or one row of it."""
    first = SeatTableLineage().with_new_term(1, ["a"], 5.0, SeatTableMetadata())
    writes = [
        {
            f"table/held/{n}": b"[]",
            LAST_WRITE_KEY: first.last_write._replace(writes=n).encode(),
            WRITE_SIZE_KEY: b"2",
        }
        for n in (1, 2)
    ]
    second = first.with_changes(writes[1]).with_new_term(2, ["a"], 6.0, SeatTableMetadata())
    writes = [first.to_rows(), *writes, second.to_rows()]
    assert _can_apply_incrementally(SeatTableLineage(), changes_of(*writes))
    for lost in range(3):
        assert not _can_apply_incrementally(
            SeatTableLineage(), changes_of(*writes[:lost], *writes[lost + 1 :])
        )
    events = changes_of(*writes)
    for lost in [each for each in events if each.key != WRITE_SIZE_KEY and each.mod_revision > 0]:
        assert not _can_apply_incrementally(
            SeatTableLineage(), [each for each in events if each is not lost]
        ), lost
    # A master of 0.2 does not say how many rows it writes.
    assert _can_apply_incrementally(
        SeatTableLineage(), [each for each in events if each.key != WRITE_SIZE_KEY]
    )


def test_a_checkout_that_ends_within_its_write_has_no_row():
    """etcd would report no event for it, and the standbys would load the table again."""
    assert rows_of([seat(0, 1, "a"), seat(0, 2)]) == {}


def test_a_merge_frees_what_the_copy_knows_to_be_returned():
    """A standby that was a write behind may have repaired etcd before the last master."""
    stored = rows_of([seat(0, 1, "a"), seat(1, 2, "b")])
    copy = rows_of([seat(0, 3, "c"), CheckoutTombstone(id="a", version=INITIAL_VERSION)])
    merged = SeatTableCache()
    merged.apply_rows(stored | changes_to_merge(stored, copy), INITIAL_VERSION, 0.0)
    assert holders(merged) == {0: "c", 1: "b"}


@pytest.mark.parametrize(
    "founded_s", [0.0, DEFAULT_CREATION_TIME_S + 5e7], ids=["grown", "founded"]
)
def test_each_restore_of_a_backup_begins_above_the_one_before(founded_s):
    """Also with a wrong clock, the numbers of its grants are above the earlier ones."""
    backup = SeatTableLineage(WriteId(term=7, token="t"), SeatTableMetadata(founded_s=founded_s))  # noqa: S106 - no secret
    now_s = DEFAULT_CREATION_TIME_S + 6e7
    assert backup.term_after_restore(now_s + 3600) > backup.term_after_restore(now_s) + 20
    assert backup.term_after_restore(0.0) > 1000
    far = backup.term_after_restore(1e11)
    assert first_fencing_token(far + 1) > first_fencing_token(far)


def test_a_first_election_without_its_second_row_is_a_gap():
    """A copy without the cluster's id would give the triad another one after a restore."""
    elected = SeatTableLineage().with_new_term(1, ["a", "b", "c"], 0.0, SeatTableLineage().meta)
    assert SeatTableLineage().with_changes(elected.to_rows()).directly_follows(SeatTableLineage())
    assert (
        not SeatTableLineage()
        .with_changes({LAST_WRITE_KEY: elected.last_write.encode()})
        .directly_follows(SeatTableLineage())
    )


def test_a_merge_keeps_the_longer_ttl_of_a_lease():
    """Its client may have heard it, whichever side has it."""
    short = seat(0, 1, "a")
    longer = replace(short, grant=replace(short.grant, ttl_s=300.0))
    assert changes_to_merge(rows_of([short]), rows_of([longer])) == rows_of([longer])
    assert changes_to_merge(rows_of([longer]), rows_of([short])) == {}
