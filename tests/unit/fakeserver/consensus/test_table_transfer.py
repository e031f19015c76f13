"""Chunked snapshot transfers, including late, duplicated and interrupted ones (E2)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.table_transfer import (
    MAX_DIVERGED_RECORDS,
    SnapshotFetcher,
    SnapshotSender,
)
from fakeserver.model.events import DiskImage
from fakeserver.model.lineage import Lineage
from fakeserver.model.peer_messages import TableChunkRequest, TableChunkResponse
from palserver.model.roles import Role
from palserver.model.seats import (
    INITIAL_VERSION,
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatGrant,
    SeatRecord,
)
from tests.support.simulated.fake_triad import FAILOVER_S, PRIMARY, SECONDARY, InMemoryTriad

GRANT = SeatGrant(id="a", version="0", count=1, holder_json="{}", ttl_s=1.0, granted_at=0.0)
HELD_SEAT = SeatRecord(feature="RISK", index=0, version=RecordVersion(1, 2), seq=1, grant=GRANT)
UNREPLICATED_CHECKIN = replace(HELD_SEAT, version=RecordVersion(1, 4), grant=None)
"""A check-in of that seat, which only a deposed master has written."""


def make_state(role: Role, records: tuple[Record, ...], *versions: tuple[int, int]) -> DurableState:
    """Return a node's stored state. ``versions`` has the last (term, operation) of each term."""
    config = InMemoryTriad().hosts[role].config
    lineage = tuple(RecordVersion(*version) for version in versions)
    disk = DiskImage(records=records, lineage=lineage)
    return DurableState(config, disk, failover_s=FAILOVER_S, now=0.0)


def make_tombstones(count: int) -> tuple[CheckoutTombstone, ...]:
    """Return the records of ``count`` consecutive check-ins in term 2, from operation 2 on."""
    return tuple(
        CheckoutTombstone(id=str(number), version=RecordVersion(2, number + 2))
        for number in range(count)
    )


def start_fetch(node: DurableState, lineage: Lineage, number: int = 1) -> SnapshotFetcher:
    """Start fetching a snapshot of the primary's seat table."""
    return SnapshotFetcher(node, source=PRIMARY, lineage=lineage, number=number, now=0.0)


def next_chunk_request(fetcher: SnapshotFetcher) -> TableChunkRequest:
    message = fetcher.request_next_chunk(retry_at=1.0).message
    assert isinstance(message, TableChunkRequest)
    return message


@pytest.fixture
def master() -> DurableState:
    """A master with one held seat from term 1 (3 operations) and five check-ins from term 2."""
    return make_state(PRIMARY, (HELD_SEAT, *make_tombstones(5)), (1, 3), (2, 6))


def test_transfer_rolls_back_record_that_master_never_received(
    master: DurableState,
) -> None:
    """The node checked in a seat in operation 4 of term 1, but the master only saw operation 3.

    The master must therefore also send its older record, in which the seat is still held.
    """
    node = make_state(SECONDARY, (UNREPLICATED_CHECKIN,), (1, 4))
    sender = SnapshotSender(master, chunk_size=2)
    fetcher = start_fetch(node, master.lineage)
    # The request names the last shared (term, operation), and the node's records after it.
    assert next_chunk_request(fetcher).since == (1, 3)
    assert next_chunk_request(fetcher).newer == (UNREPLICATED_CHECKIN,)

    # Six records arrive in three chunks, and the table is unchanged until the last one.
    for is_last in (False, False, True):
        assert node.table.records() == (UNREPLICATED_CHECKIN,)
        response = sender.handle_request(next_chunk_request(fetcher), now=0.0)
        assert fetcher.is_expected(response)
        assert fetcher.store_chunk(response, now=0.0) is is_last

    assert set(map(str, node.table.records())) == set(map(str, master.table.records()))
    assert node.lineage == master.lineage
    assert node.table.first_seat("a") == HELD_SEAT


def test_snapshot_excludes_records_written_during_transfer(master: DurableState) -> None:
    """Versions are (term, operation). The node is at (1, 3), and fetches the table as of (2, 6)."""
    node = make_state(SECONDARY, (), (1, 3))
    sender = SnapshotSender(master, chunk_size=3)
    fetcher = start_fetch(node, master.lineage)
    first_request = next_chunk_request(fetcher)
    # store_chunk() returns whether the transfer is complete.
    assert not fetcher.store_chunk(sender.handle_request(first_request, now=0.0), now=0.0)

    master.append(
        (CheckoutTombstone(id="new", version=RecordVersion(2, 7)),), 0.0, up_to=RecordVersion(2, 7)
    )
    # Not even a repeat of the first request takes a new snapshot.
    duplicate_chunk = sender.handle_request(first_request, now=0.0)
    assert not fetcher.is_expected(duplicate_chunk)
    assert fetcher.store_chunk(sender.handle_request(next_chunk_request(fetcher), now=0.0), now=0.0)

    assert node.last_applied == (2, 6)
    assert node.table.get_tombstone("new") is None


def test_transfer_fails_if_sender_dropped_snapshot_or_restarted(master: DurableState) -> None:
    """Continuing with a chunk of another snapshot could skip records."""
    node = make_state(SECONDARY, (), (1, 3))
    sender = SnapshotSender(master, chunk_size=3)
    fetcher = start_fetch(node, master.lineage)
    fetcher.store_chunk(sender.handle_request(next_chunk_request(fetcher), now=0.0), now=0.0)

    # The snapshot was last used at time 0, so only the second call drops it.
    sender.drop_unused(before=0.0)
    assert sender.handle_request(next_chunk_request(fetcher), now=0.0).accepted
    sender.drop_unused(before=0.1)
    # A new sender stands in for one that has restarted.
    for sender_without_snapshot in (sender, SnapshotSender(master, chunk_size=3)):
        response = sender_without_snapshot.handle_request(next_chunk_request(fetcher), now=0.0)
        assert not fetcher.is_usable(response)


def test_sender_rejects_base_version_outside_its_history(master: DurableState) -> None:
    """Versions are (term, operation). The master's terms end at (1, 3) and (2, 6)."""
    request = next_chunk_request(start_fetch(make_state(SECONDARY, (), (1, 3)), master.lineage))
    sender = SnapshotSender(master, chunk_size=3)
    for since, accepted in (
        ((1, 3), True),
        ((1, 4), False),
        ((3, 1), False),
        (INITIAL_VERSION, True),
    ):
        request = replace(request, since=RecordVersion(*since), number=request.number + 1)
        assert sender.handle_request(request, now=0.0).accepted is accepted, since


def test_snapshot_older_than_announced_is_unusable(master: DurableState) -> None:
    """The sender announced operation 9 of term 2, but has lost those after operation 6."""
    fetcher = start_fetch(
        make_state(SECONDARY, (), (1, 3)), (RecordVersion(1, 3), RecordVersion(2, 9))
    )
    response = SnapshotSender(master, chunk_size=3).handle_request(
        next_chunk_request(fetcher), now=0.0
    )
    assert isinstance(response, TableChunkResponse)
    assert response.accepted
    assert not fetcher.is_usable(response)


@pytest.mark.parametrize(
    "count, since", [(MAX_DIVERGED_RECORDS, (2, 1)), (MAX_DIVERGED_RECORDS + 1, INITIAL_VERSION)]
)
def test_too_many_diverged_records_trigger_full_transfer(
    count: int, since: tuple[int, int]
) -> None:
    """The request lists the diverged records in ``newer``, and its size must be bounded."""
    node = make_state(SECONDARY, make_tombstones(count), (2, count + 1))
    # The master shares only the first operation of term 2, so all these records have diverged.
    request = next_chunk_request(start_fetch(node, (RecordVersion(2, 1), RecordVersion(3, 1))))
    assert request.since == since
    assert len(request.newer) == (count if since != INITIAL_VERSION else 0)
