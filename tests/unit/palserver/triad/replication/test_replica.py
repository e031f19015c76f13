"""A replica reloads the seat table after a dropped watch event or an unconfirmed write."""

import asyncio
import json
from contextlib import closing
from unittest.mock import AsyncMock, Mock, patch

import pytest

from palserver.triad.etcd.client import EtcdError, KeyValue
from palserver.triad.replication.lineage import (
    LAST_WRITE_KEY,
    WRITE_SIZE_KEY,
    SeatTableLineage,
    SeatTableMetadata,
    WriteId,
)
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from palserver.triad.replication.replica import SeatTableReplica, _can_apply_incrementally
from palserver.triad.replication.rows import SeatTableCache
from tests.support.seat_records import make_seat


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
    # An election takes the term, the server IDs, the wall-clock time and the local metadata.
    term_1 = SeatTableLineage().with_new_term(1, ["a"], 5.0, SeatTableMetadata())
    # Each grant has a placeholder seat row, and rows with the ID and the size of its write.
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


@pytest.fixture
def etcd():
    """A mock etcd client whose transactions succeed."""
    return Mock(transact=AsyncMock(return_value={"succeeded": True, "header": {"revision": 1}}))


@pytest.fixture
def replica(etcd, tmp_path):
    """The replica of a newly elected master, with an empty seat table."""
    with closing(LocalSeatTableCopy(tmp_path)) as local_copy:
        local_copy.replace(
            SeatTableLineage().with_new_term(1, ["a"], 5.0, SeatTableMetadata()).to_rows()
        )
        replica = SeatTableReplica(etcd, local_copy, tombstone_ttl_s=60)
        replica.cache = SeatTableCache()
        yield replica


@pytest.mark.parametrize("error", [EtcdError("timed out"), asyncio.CancelledError()])
def test_failed_or_canceled_write_requires_reload_before_next_write(replica, etcd, error):
    """etcd may not have committed the first write, so the cached table cannot be trusted."""
    with patch.object(etcd, "transact", side_effect=error), pytest.raises(type(error)):
        asyncio.run(replica.write([make_seat(0, op=1, holder="a")], fence={}))
    assert replica.lineage.last_write.writes == 0

    with pytest.raises(EtcdError, match="must be reloaded"):
        asyncio.run(replica.write([make_seat(1, op=2, holder="b")], fence={}))


def test_each_transaction_of_split_write_gets_its_own_write_id(replica, etcd, monkeypatch):
    monkeypatch.setattr("palserver.triad.replication.rows.MAX_WRITE_BYTES", 1)
    seats = [make_seat(0, op=1, holder="a"), make_seat(1, op=2, holder="b")]
    asyncio.run(replica.write(seats, fence={}))

    puts = [call.args for call in etcd.put_op.call_args_list]
    first, second = [WriteId(*json.loads(value)) for key, value in puts if key == LAST_WRITE_KEY]
    assert first.writes == first.op == 1
    assert second.writes == second.op == 2
