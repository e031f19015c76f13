"""A table that travels in pieces: late, doubled, half done (E2)."""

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
from tests.support.simulated.fake_triad import FAILOVER_S, PRIMARY, SECONDARY, SimulatedFakeTriad

GRANT = SeatGrant(id="a", version="0", count=1, holder_json="{}", ttl_s=1.0, granted_at=0.0)
SHARED = SeatRecord(feature="RISK", index=0, version=RecordVersion(1, 2), seq=1, grant=GRANT)
LOST = replace(SHARED, version=RecordVersion(1, 4), grant=None)
"""The return of the shared seat, which only a deposed master has written."""


def state(role: Role, records: tuple[Record, ...], *operations: tuple[int, int]) -> DurableState:
    """Return a node's state with these records and this lineage."""
    config = SimulatedFakeTriad().hosts[role].config
    lineage = tuple(RecordVersion(*operation) for operation in operations)
    disk = DiskImage(records=records, lineage=lineage)
    return DurableState(config, disk, failover_s=FAILOVER_S, now=0.0)


def dead(count: int) -> tuple[CheckoutTombstone, ...]:
    """Return the records of ids that were returned in term 2."""
    return tuple(
        CheckoutTombstone(id=str(number), version=RecordVersion(2, number + 2))
        for number in range(count)
    )


def fetch(node: DurableState, lineage: Lineage, number: int = 1) -> SnapshotFetcher:
    """Begin to fetch the primary's table."""
    return SnapshotFetcher(node, source=PRIMARY, lineage=lineage, number=number, now=0.0)


def ask(transfer: SnapshotFetcher) -> TableChunkRequest:
    """Return the next request."""
    message = transfer.request_next_chunk(retry_at=1.0).message
    assert isinstance(message, TableChunkRequest)
    return message


@pytest.fixture
def master() -> DurableState:
    """A master in term 2, which began after operation 3 of term 1."""
    return state(PRIMARY, (SHARED, *dead(5)), (1, 3), (2, 6))


def test_a_node_drops_what_the_master_does_not_know_and_gets_what_was_before(
    master: DurableState,
) -> None:
    """E2: the seat is held again, by a record that is older than the agreement."""
    node = state(SECONDARY, (LOST,), (1, 4))
    source, transfer = SnapshotSender(master, chunk_size=2), fetch(node, master.lineage)
    assert ask(transfer).since == (1, 3)
    assert ask(transfer).newer == (LOST,)
    for is_last in (False, False, True):
        assert node.table.records() == (LOST,)
        reply = source.handle_request(ask(transfer), 0.0)
        assert transfer.is_expected(reply)
        assert transfer.store_chunk(reply, 0.0) is is_last
    assert set(map(str, node.table.records())) == set(map(str, master.table.records()))
    assert node.lineage == master.lineage
    assert node.table.first_seat("a") == SHARED


def test_all_pieces_are_of_one_moment(master: DurableState) -> None:
    """E2: what the master writes during a transfer follows afterwards, as usual."""
    node = state(SECONDARY, (), (1, 3))
    source, transfer = SnapshotSender(master, chunk_size=3), fetch(node, master.lineage)
    first = ask(transfer)
    assert not transfer.store_chunk(source.handle_request(first, 0.0), 0.0)
    master.append(
        (CheckoutTombstone(id="new", version=RecordVersion(2, 7)),), 0.0, up_to=RecordVersion(2, 7)
    )
    again = source.handle_request(first, 0.0)
    assert not transfer.is_expected(again)  # it was repeated
    assert transfer.store_chunk(source.handle_request(ask(transfer), 0.0), 0.0)
    assert node.last_applied == (2, 6)
    assert node.table.get_tombstone("new") is None


def test_a_source_that_was_restarted_or_forgot_a_transfer_refuses(master: DurableState) -> None:
    """E2: the next piece of another snapshot would leave a gap."""
    node = state(SECONDARY, (), (1, 3))
    source, transfer = SnapshotSender(master, chunk_size=3), fetch(node, master.lineage)
    transfer.store_chunk(source.handle_request(ask(transfer), 0.0), 0.0)
    source.drop_unused(before=0.0)
    assert source.handle_request(ask(transfer), 0.0).accepted
    source.drop_unused(before=0.1)
    for restarted in (source, SnapshotSender(master, chunk_size=3)):
        reply = restarted.handle_request(ask(transfer), 0.0)
        assert not transfer.is_usable(reply)


def test_a_source_that_does_not_share_the_operation_refuses(master: DurableState) -> None:
    """E2: the node compared its lineage with an older one."""
    request = ask(fetch(state(SECONDARY, (), (1, 3)), master.lineage))
    source = SnapshotSender(master, chunk_size=3)
    for since, accepted in (
        ((1, 3), True),
        ((1, 4), False),
        ((3, 1), False),
        (INITIAL_VERSION, True),
    ):
        changed = replace(request, since=RecordVersion(*since), number=request.number + 1)
        request = changed
        assert source.handle_request(changed, 0.0).accepted is accepted, since


def test_a_table_that_ends_before_what_was_promised_is_refused(master: DurableState) -> None:
    """E3: the voter has lost records since its vote."""
    transfer = fetch(state(SECONDARY, (), (1, 3)), (RecordVersion(1, 3), RecordVersion(2, 9)))
    reply = SnapshotSender(master, chunk_size=3).handle_request(ask(transfer), 0.0)
    assert isinstance(reply, TableChunkResponse)
    assert reply.accepted
    assert not transfer.is_usable(reply)


@pytest.mark.parametrize(
    "count, since", [(MAX_DIVERGED_RECORDS, (2, 1)), (MAX_DIVERGED_RECORDS + 1, INITIAL_VERSION)]
)
def test_a_node_that_must_drop_too_much_fetches_the_whole_table(
    count: int, since: tuple[int, int]
) -> None:
    """E2: the request has a bounded size."""
    node = state(SECONDARY, dead(count), (2, count + 1))
    request = ask(fetch(node, (RecordVersion(2, 1), RecordVersion(3, 1))))
    assert request.since == since
    assert len(request.newer) == (count if since != INITIAL_VERSION else 0)
