"""Tracking which writes a seat table contains."""

import pytest

from palserver.model.seats import first_fencing_token
from palserver.triad.replication.lineage import (
    DEFAULT_CREATION_TIME_S,
    LAST_WRITE_KEY,
    MAX_HISTORY_TERMS,
    META_KEY,
    SeatTableLineage,
    SeatTableMetadata,
    WriteId,
)


def test_lineage_contains_lost_write_only_after_merge():
    """A lineage records which writes a copy of the seat table includes."""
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


@pytest.mark.parametrize(
    "founded_s", [0.0, DEFAULT_CREATION_TIME_S + 5e7], ids=["grown", "founded"]
)
def test_term_after_restore_increases_with_time_and_tolerates_bad_clock(founded_s):
    """Restoring the same backup twice must not reuse a term.

    ``founded_s`` is the cluster's creation time. If it is 0, the default creation time applies.
    """
    backup = SeatTableLineage(WriteId(term=7, token="t"), SeatTableMetadata(founded_s=founded_s))  # noqa: S106 - no secret
    now_s = DEFAULT_CREATION_TIME_S + 6e7  # Months or years after the creation.
    # The term grows by one every two minutes.
    assert backup.term_after_restore(now_s + 3600) > backup.term_after_restore(now_s) + 20
    # With a clock in 1970, it still skips 1,000 terms.
    assert backup.term_after_restore(0.0) > 1000
    # With a clock in the far future, fencing tokens still have room to increase.
    far_future_term = backup.term_after_restore(1e11)
    assert first_fencing_token(far_future_term + 1) > first_fencing_token(far_future_term)


def test_first_election_without_metadata_row_counts_as_gap():
    """A replica must detect that the metadata row of the first election is missing.

    That row has the cluster ID. Restoring from a copy without it would give the triad a new ID.
    """
    empty = SeatTableLineage()
    elected = empty.with_new_term(1, servers=["a", "b", "c"], wall_s=0.0, local_meta=empty.meta)
    assert empty.with_changes(elected.to_rows()).directly_follows(empty)

    without_metadata = empty.with_changes({LAST_WRITE_KEY: elected.last_write.encode()})
    assert not without_metadata.directly_follows(empty)


def test_merge_with_lagging_copy_keeps_later_writes():
    """A copy that missed five writes of term 1 is merged in. They must still count as included."""
    lagging = start_term(SeatTableLineage(), 1)
    later_write = lagging.last_write._replace(writes=5)
    current = start_term(SeatTableLineage(later_write, lagging.meta), 2)

    merged = SeatTableLineage(current.last_write, current.merge_metadata(lagging, wall_s=7.0))
    assert merged.contains(later_write)


def test_second_failover_keeps_end_time_of_first_master():
    lineage = SeatTableLineage()
    for name, elected_s in ("a", 100.0), ("b", 200.0), ("c", 300.0):
        lineage = lineage.with_master(history_id=name, name=name, wall_s=elected_s)

    end_times = dict(lineage.meta.masters.values())
    assert end_times == {"a": 200.0, "b": 300.0, "c": 0.0}  # 0 marks the current master.
