"""A replica reloads the seat table after a dropped watch event or an unconfirmed write."""

import pytest

from palserver.triad.etcd.client import KeyValue
from palserver.triad.replication.lineage import (
    LAST_WRITE_KEY,
    WRITE_SIZE_KEY,
    SeatTableLineage,
    SeatTableMetadata,
)
from palserver.triad.replication.replica import _can_apply_incrementally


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
