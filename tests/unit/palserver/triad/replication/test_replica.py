"""Writing, replicating and repairing the seat table, and when a replica must reload it."""

import asyncio
import json
from contextlib import ExitStack, closing
from dataclasses import replace
from unittest.mock import AsyncMock, Mock, patch

import pytest

from palserver.model.seats import RecordVersion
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
from palserver.triad.replication.rows import HELD_PREFIX, SeatTableCache
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.support.seat_records import make_seat, make_tombstone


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
    """Only writes of seats record their number of rows."""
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


TOMBSTONE_TTL_S = 60


class ReplicaHarness:
    """One server's replica of a table in a fake etcd. The key "deposed" breaks its fence."""

    def __init__(self, process, local_copy):
        self.process = process
        self.local_copy = local_copy
        self.replica = SeatTableReplica(process.etcd, local_copy, TOMBSTONE_TTL_S)
        self.fence = process.etcd.compare_value("deposed", None)
        self.on_progress = Mock()

    def watch(self):
        """Start replicating, and return the task."""
        task = self.process.start(self.replica.replicate(self.on_progress))
        self.process.advance()
        return task

    def catch_up(self):
        """Replicate for a moment."""
        self.process.call(self.watch().cancel)

    def write(self, *records):
        """Commit records as master."""
        self.process.run(self.replica.write(records, self.fence))

    def elect_for_repair(self):
        """Start a term, and return the arguments for the repair."""
        previous = read_lineage(self.process).last_write
        lineage = start_term(self.process)
        self.replica.record_repair_attempt(previous, lineage.last_write.token)
        return previous, lineage, self.fence

    def repair(self):
        """Start a term, and restore etcd from the local copy."""
        self.process.run(self.replica.repair(*self.elect_for_repair()))

    def holders(self):
        """Return the checkout IDs in the table, which must be the same in memory and on disk."""
        ids = sorted(seat.grant.id for seat in self.replica.cache.table.held_checkouts())
        assert ids == list_holders(self.local_copy.rows())
        return ids


def list_holders(rows):
    return sorted(key.removeprefix(HELD_PREFIX) for key in rows if key.startswith(HELD_PREFIX))


def read_lineage(process):
    return SeatTableLineage().with_changes(process.read_all())


def start_term(process):
    previous = read_lineage(process)
    lineage = previous.with_new_term(previous.last_write.term + 1, ["a"], 5.0, previous.meta)
    process.put(lineage.to_rows())
    return lineage


@pytest.fixture
def servers(process, tmp_path):
    """A master and a standby that is not watching. Both know that "a" holds a seat."""
    start_term(process)
    with ExitStack() as stack:
        harnesses = []
        for directory in tmp_path / "master", tmp_path / "standby":
            directory.mkdir()
            local_copy = stack.enter_context(closing(LocalSeatTableCopy(directory)))
            harnesses.append(ReplicaHarness(process, local_copy))
        master, standby = harnesses
        master.catch_up()
        master.write(make_seat(0, op=1, holder="a"))
        standby.catch_up()
        yield master, standby


CHECKIN_OF_A = make_seat(0, op=2), make_tombstone("a", op=2)
GRANT_TO_B = make_seat(1, op=3, holder="b")
GRANT_TO_C = make_seat(2, op=4, holder="c")


def test_standby_applies_and_reports_each_write(servers):
    master, standby = servers
    standby.on_progress.reset_mock()
    standby.watch()
    master.write(*CHECKIN_OF_A)
    master.write(GRANT_TO_B)
    assert standby.holders() == master.holders() == ["b"]
    assert standby.replica.cache.table.get_tombstone("a").version == RecordVersion(1, 2)
    assert standby.on_progress.call_count == 3


def test_tombstone_is_pruned_only_after_its_ttl(process, servers):
    master, standby = servers
    standby.watch()
    master.write(*CHECKIN_OF_A)
    assert all(server.replica.cache.table.get_tombstone("a") for server in servers)
    process.advance(TOMBSTONE_TTL_S)
    master.write(GRANT_TO_B)
    assert not any(server.replica.cache.table.get_tombstone("a") for server in servers)


def test_interrupted_watch_and_previous_master_resume_without_reload(servers):
    master, standby = servers
    caches = [server.replica.cache for server in servers]
    for records in CHECKIN_OF_A, [GRANT_TO_B]:
        master.write(*records)
        standby.catch_up()
    standby.write(GRANT_TO_C)
    master.catch_up()
    assert master.holders() == standby.holders() == ["b", "c"]
    assert [server.replica.cache for server in servers] == caches


@pytest.mark.parametrize("missed", [[], [GRANT_TO_B]])
def test_compaction_forces_reload_only_if_write_was_missed(process, servers, missed):
    master, standby = servers
    cache = standby.replica.cache
    master.write(*missed)
    for value in b"1", b"2":
        process.put({"other": value})
    process.cluster.state.compacted = process.cluster.state.revision
    standby.watch()
    master.write(GRANT_TO_C)
    assert standby.holders() == master.holders()
    assert (standby.replica.cache is not cache) == bool(missed)


def test_etcd_outage_does_not_discard_table(process, servers):
    _, standby = servers
    process.cluster.down.update(MEMBERS)
    with pytest.raises(EtcdError):
        process.run(standby.replica.replicate(Mock()))
    assert standby.holders() == ["a"]


def test_incomplete_write_in_watch_discards_table(process, servers):
    master, standby = servers
    task = standby.watch()
    process.cluster.on_write = lambda _sender, events: events.pop(0)
    master.write(GRANT_TO_B)
    assert task.done()
    assert standby.replica.cache is None
    standby.catch_up()
    assert standby.holders() == ["a", "b"]


def test_changes_after_malformed_row_are_skipped_until_reload(replica):
    lineage = replica.lineage
    with pytest.raises(ValueError):  # noqa: PT011 - the message depends on the JSON parser
        replica.apply({HELD_PREFIX + "a": b"{"})
    replica.apply({LAST_WRITE_KEY: lineage.last_write._replace(writes=1).encode()})
    assert replica.cache is None
    assert replica.lineage == lineage


@pytest.mark.parametrize("changed_key", ["deposed", LAST_WRITE_KEY])
def test_write_of_deposed_master_is_rejected(process, servers, changed_key):
    master, _ = servers
    process.put({changed_key: WriteId(2, 0, "next").encode()})
    with pytest.raises(EtcdError, match="no longer"):
        master.write(GRANT_TO_B)
    assert list_holders(process.read_all()) == list_holders(master.local_copy.rows()) == ["a"]


def test_write_succeeds_if_only_its_first_response_is_lost(process, servers):
    master, _ = servers
    process.cluster.lost_responses.add(process.name)
    process.world.after(0.01, process.cluster.lost_responses.clear)
    master.write(GRANT_TO_B)
    assert master.holders() == list_holders(process.read_all()) == ["a", "b"]


def lose_write(process, master, *records):
    """Commit records, and then restore etcd to its previous state."""
    snapshot = process.cluster.state.snapshot()
    master.write(*records)
    process.cluster.state.restore(snapshot)


def test_restored_etcd_does_not_overwrite_local_copy(process, servers):
    master, _ = servers
    lose_write(process, master, GRANT_TO_B)
    assert master.watch().done()
    assert master.replica.cache is None
    assert list_holders(master.local_copy.rows()) == ["a", "b"]


def test_restore_during_reload_does_not_overwrite_local_copy(process, servers):
    master, _ = servers
    snapshot = process.cluster.state.snapshot()
    master.write(GRANT_TO_B)
    master.replica.cache = None
    first_round_trip_s = sum(process.world.network.delay_s)
    process.world.after(first_round_trip_s, lambda: process.cluster.state.restore(snapshot))
    assert master.watch().done()
    assert list_holders(master.local_copy.rows()) == ["a", "b"]


@pytest.mark.parametrize("was_interrupted", [False, True])
def test_repair_overwrites_lagging_etcd_and_forces_reload(process, servers, was_interrupted):
    master, standby = servers
    # A merge would revive "a", which has no tombstone.
    lose_write(process, master, make_seat(0, op=2), GRANT_TO_B)
    standby.watch()
    if was_interrupted:
        master.elect_for_repair()
    master.repair()
    assert read_lineage(process).last_write.writes == 2  # The seats, and then the metadata.
    for server in servers:
        assert server.replica.cache is None
        server.catch_up()
        assert server.holders() == ["b"]


@pytest.mark.parametrize("is_foreign, holders", [(False, ["b", "c"]), (True, ["a", "b", "c"])])
def test_retried_repair_merges_diverged_tables(process, servers, is_foreign, holders):
    master, standby = servers
    lose_write(process, master, *CHECKIN_OF_A, GRANT_TO_B)
    lineage = start_term(process)
    standby.catch_up()
    if is_foreign:
        process.put(lineage._replace(meta=replace(lineage.meta, cluster="other")).to_rows())
    standby.write(GRANT_TO_C)
    master.elect_for_repair()
    master.repair()
    master.catch_up()
    assert master.holders() == holders
