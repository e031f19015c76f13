"""How nodes keep their seat tables in sync, sending only missing records (E1 to E3, E6)."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from fakeserver.consensus.durable_state import INITIAL_NOOP
from fakeserver.consensus.states import ReplicaState
from fakeserver.model.events import (
    AppendPiece,
    AppendRecords,
    CompactLog,
    DiskImage,
    Effect,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    SaveBallot,
)
from fakeserver.model.lineage import Lineage
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HandoverRequest,
    HandoverResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    TableChunkRequest,
    TableChunkResponse,
    VoteRequest,
    VoteResponse,
)
from fakeserver.node.node import NodeStateMachine
from palserver.licensing.tracking.queue import CheckoutWaitQueue
from palserver.model.requests import Checkout, Return
from palserver.model.roles import Role
from palserver.model.seats import (
    INITIAL_VERSION,
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatRecord,
)
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    InMemoryTriad,
    SimulatedHost,
)

CHECKIN_COUNT = 500


class PeerMessageRecorder:
    """Records all messages that the nodes of a triad send."""

    def __init__(self, triad: InMemoryTriad) -> None:
        """Patch ``triad`` to record every request and response between its nodes."""
        self.messages: list[Message] = []
        send_request = triad._send_peer_request
        send_response = triad._send_peer_response

        def record_request(sender: Role, to: Role, message: Message) -> None:
            self.messages.append(message)
            send_request(sender, to, message)

        def record_response(effect: PeerAnswer) -> None:
            self.messages.append(effect.message)
            send_response(effect)

        triad._send_peer_request = record_request  # type: ignore[method-assign]
        triad._send_peer_response = record_response  # type: ignore[method-assign]

    def record_counts(self) -> list[int]:
        """Return the number of records in each message that had any."""
        return [
            len(message.records)
            for message in self.messages
            if isinstance(message, AppendRequest | TableChunkResponse) and message.records
        ]


def make_tertiary_vote(term: int, lineage: Lineage) -> VoteResponse:
    return VoteResponse(
        sender=TERTIARY,
        cluster="c1",
        term=term,
        asked_term=term,
        granted=True,
        early=False,
        retry_s=0.0,
        has_history=True,
        lineage=lineage,
    )


def make_checkout_id(number: int) -> str:
    return f"00000000-0000-4000-8000-{number:012}"


def write_tombstones(triad: InMemoryTriad, first: int, count: int) -> None:
    """Check in ``count`` IDs, ten per request. Each leaves a tombstone record in the table."""
    master = triad.master()
    assert master is not None
    for start in range(first, first + count, 10):
        triad.send_request(
            master, Return(ids=tuple(map(make_checkout_id, range(start, start + 10))))
        )
    triad.advance(0.1)


def start_triad(*, primary_is_master: bool = True, chunk_size: int = 500) -> InMemoryTriad:
    """Return a triad with three running nodes and the primary as master."""
    triad = InMemoryTriad(primary_is_master=primary_is_master, ttl_s=1.0)
    for host in triad.hosts.values():
        host.config = replace(host.config, chunk_size=chunk_size)
    triad.start(*Role)
    triad.advance_until_serving(1.0)
    triad.advance(0.1)
    return triad


def test_failover_transfers_and_rewrites_no_records() -> None:
    """The cost of an election must not depend on the size of the seat table."""
    triad = start_triad()
    # Fill the table with held seats and check-in records, then record all messages and writes.
    triad.send_request(
        PRIMARY, Checkout(id="a", feature="RISK", version="0", count=2, holder=HOLDER)
    )
    write_tombstones(triad, first=0, count=CHECKIN_COUNT)
    message_log = PeerMessageRecorder(triad)
    effects = list[Effect]()
    apply_effect = triad._apply_effect

    def record_effect(role: Role, host: SimulatedHost, effect: Effect) -> None:
        effects.append(effect)
        apply_effect(role, host, effect)

    triad._apply_effect = record_effect  # type: ignore[method-assign]

    triad.crash(PRIMARY)
    assert triad.advance_until_serving(1.0) is SECONDARY
    assert message_log.record_counts() == []
    log_writes = [write for write in effects if isinstance(write, AppendRecords)]
    assert len(log_writes) == 2  # The new term's initial no-op, on both surviving nodes.
    assert not any(write.records for write in log_writes)
    assert not any(isinstance(write, AppendPiece | CompactLog) for write in effects)


def test_restarted_node_receives_only_records_it_missed() -> None:
    triad = start_triad()
    write_tombstones(triad, first=0, count=CHECKIN_COUNT)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    write_tombstones(triad, first=CHECKIN_COUNT, count=20)

    message_log = PeerMessageRecorder(triad)
    triad.start(PRIMARY)
    triad.advance(0.5)

    assert triad.master() is PRIMARY
    assert message_log.record_counts() == [20]
    table = triad.node(PRIMARY)._replica.durable.table
    assert table.get_tombstone(make_checkout_id(CHECKIN_COUNT + 19)) is not None
    assert_replicas_consistent(triad)


def test_wiped_node_receives_table_in_chunks_while_master_serves() -> None:
    triad = start_triad(chunk_size=7)
    write_tombstones(triad, first=0, count=CHECKIN_COUNT)
    triad.advance(0.5)

    triad.wipe_disk(TERTIARY)
    message_log = PeerMessageRecorder(triad)
    triad.start(TERTIARY)
    triad.advance(0.5)

    assert sum(message_log.record_counts()) == CHECKIN_COUNT
    assert max(message_log.record_counts()) == 7
    assert triad.serving_roles() == [PRIMARY]
    assert_replicas_consistent(triad)


def test_oversized_operation_is_replicated_in_chunks() -> None:
    """A check-in of 250 IDs is one operation, but a message may hold only 7 records.

    Followers would reject a single oversized message on every retry.
    """
    triad = start_triad(chunk_size=7)
    message_log = PeerMessageRecorder(triad)
    token = triad.send_request(PRIMARY, Return(ids=tuple(map(make_checkout_id, range(250)))))
    triad.advance(0.3)
    assert triad.responses[token].status == 200
    assert max(message_log.record_counts()) == 7
    assert not triad.events_of("deposed")
    assert_replicas_consistent(triad)


def test_checkout_of_more_than_10000_seats_is_denied() -> None:
    """All seats of a checkout are written in one operation, which must not delay heartbeats."""
    triad = InMemoryTriad(features={"RISK": 200_000})
    triad.start(*Role)
    request = Checkout(id="a", feature="RISK", version="0", count=10_001, holder=HOLDER)
    master = triad.advance_until_serving(1.0)
    response = triad.responses[triad.send_request(master, request)]
    assert response.status == 409
    # -26 is the error code for requesting too many seats at once.
    assert response.body["code"] == -26
    assert "10000" in str(response.body["detail"])


def assert_replicas_consistent(triad: InMemoryTriad) -> None:
    """Check that running nodes with the same last operation have the same records."""
    tables: dict[RecordVersion, set[Record]] = {}
    for role in Role:
        if triad.hosts[role].node is None:
            continue
        durable = triad.node(role)._replica.durable
        if durable.last_applied > INITIAL_VERSION:
            # Seats are compared by position and version, without the details of their grants.
            records = {
                replace(record, grant=None) if isinstance(record, SeatRecord) else record
                for record in durable.table.records()
            }
            # The first node at each operation is the reference for the others.
            assert tables.setdefault(durable.last_applied, records) == records, role


@pytest.mark.parametrize("seed", range(20))
def test_replicas_stay_consistent_under_random_failures(seed: int) -> None:
    """Mix crashes, partitions and restarts with checkouts and check-ins on a lossy network.

    The run is too short for check-in tombstones to expire, which would make the tables differ.
    """
    rng = random.Random(seed)
    triad = start_triad(primary_is_master=rng.random() < 0.5)
    # Each message is dropped, delivered once or duplicated.
    triad.message_delays = lambda: [
        rng.uniform(0.0005, 0.01) for _ in range(rng.choice((0, 1, 1, 1, 1, 2)))
    ]

    number = 0
    for _ in range(30):
        role = rng.choice(list(Role))
        match rng.randrange(6):
            case 0 if triad.hosts[role].node is not None:
                triad.crash(role)
            case 1:
                triad.isolate(role)
            case 2:
                triad.heal()
            case 3:
                triad.start(*(peer for peer in Role if triad.hosts[peer].node is None))
            case _ if (master := triad.master()) is not None:
                triad.send_request(
                    master,
                    Checkout(
                        id=make_checkout_id(number),
                        feature="RISK",
                        version="0",
                        count=1,
                        holder=HOLDER,
                        queue=rng.random() < 0.5,
                    ),
                )
                # Check in one of the three latest checkouts.
                checkin_number = number - rng.randrange(3) if number > 3 else number
                triad.send_request(master, Return(ids=(make_checkout_id(checkin_number),)))
                number += 1
        triad.advance(rng.choice((0.002, 0.02, 0.2, 0.6)))
        assert_replicas_consistent(triad)


# --- single nodes ---------------------------------------------------------------------------------


def make_follower(role: Role) -> NodeStateMachine:
    """Return a node whose last operation, number 2 of term 1, checked in the ID "a"."""
    tombstones = (CheckoutTombstone(id="a", version=RecordVersion(1, 2)),)
    ballot = SaveBallot(cluster="c1", term=1, voted_for=PRIMARY, incarnation=1)
    disk = DiskImage(ballot=ballot, records=tombstones, lineage=(RecordVersion(1, 2),))
    return NodeStateMachine(InMemoryTriad().hosts[role].config, disk, 1000.0)


def send_peer_request(node: NodeStateMachine, message: Message, now: float = 1000.0) -> Message:
    """Send a request to a node, and return its response."""
    (response,) = [
        effect.message
        for effect in node.handle(PeerCall(token=1, message=message), now)
        if isinstance(effect, PeerAnswer)
    ]
    return response


@pytest.mark.parametrize("op, accepted", [(1, True), (2, True), (3, False)])
def test_successor_rejects_handover_if_it_is_missing_operations(op: int, *, accepted: bool) -> None:
    """The successor's log ends at operation 2, as after a restart, and the master's at ``op``."""
    message = HandoverRequest(
        sender=SECONDARY, cluster="c1", term=2, lineage=(RecordVersion(1, op),)
    )
    response = send_peer_request(make_follower(PRIMARY), message, 1001.0)
    assert isinstance(response, HandoverResponse)
    assert response.accepted is accepted


def trigger_election(node: NodeStateMachine) -> int:
    """Give the node a quorum without a master, and return the term of its resulting election."""
    # The node started at time 1000. The tertiary now reports that it knows no master either.
    for now in (1000.5, 1000.6):
        heartbeat = Heartbeat(
            sender=TERTIARY,
            cluster="c1",
            term=1,
            sent_at=now,
            leading=False,
            master=None,
            master_term=0,
            hears=(),
        )
        node.handle(PeerCall(token=1, message=heartbeat), now)
    candidacy = node._replica._election._candidacy
    assert candidacy is not None
    return candidacy.term


def test_election_winner_fetches_missing_records_before_leading() -> None:
    """The candidate's log ends at operation 2 of term 1, and its voter's at operation 3."""
    node = make_follower(SECONDARY)
    term = trigger_election(node)
    voter_lineage = (RecordVersion(1, 3),)

    effects = node.handle(PeerReply(message=make_tertiary_vote(term, voter_lineage)), 1000.7)
    (chunk_request,) = [
        effect.message
        for effect in effects
        if isinstance(effect, PeerSend) and isinstance(effect.message, TableChunkRequest)
    ]
    assert chunk_request.since == RecordVersion(1, 2)
    assert chunk_request.start == 0
    assert chunk_request.newer == ()
    assert node._replica.durable.last_applied == RecordVersion(1, 2)

    tombstone = CheckoutTombstone(id="b", version=RecordVersion(1, 3))
    chunk = TableChunkResponse(
        sender=TERTIARY,
        cluster="c1",
        term=term,
        accepted=True,
        number=chunk_request.number,
        start=0,
        total=1,
        records=(tombstone,),
        lineage=voter_lineage,
    )
    node.handle(PeerReply(message=chunk), 1000.7)
    assert node._replica.replication is not None
    assert node._replica.durable.table.get_tombstone("b") == tombstone
    assert node._replica.durable.lineage == (*voter_lineage, RecordVersion(term, INITIAL_NOOP))


@pytest.mark.parametrize("terms_behind", [0, 1])
def test_vote_for_earlier_term_does_not_win_election(terms_behind: int) -> None:
    """The candidate may have voted for another node in that term."""
    node = make_follower(SECONDARY)
    asked_term = trigger_election(node)
    node.handle(PeerReply(message=make_tertiary_vote(asked_term - terms_behind, ())), 1000.7)
    # BARRIER is the first state of an elected master.
    assert node._replica.state is (ReplicaState.FOLLOWING if terms_behind else ReplicaState.BARRIER)


def test_queued_checkout_reuses_only_free_record_index() -> None:
    """The index identifies the stored record, so a duplicate would overwrite another checkout."""
    queue = CheckoutWaitQueue(())
    positions = [queue.enqueue(make_queueable_checkout(checkout_id)) for checkout_id in "abc"]
    queue.remove("b")
    positions.append(queue.enqueue(make_queueable_checkout("d")))
    assert [position and position.index for position in positions] == [0, 1, 2, 1]


def make_queueable_checkout(checkout_id: str) -> Checkout:
    return Checkout(id=checkout_id, feature="RISK", version="0", count=1, holder=HOLDER, queue=True)


def make_append(
    op: int, *, base_op: int | None = None, term: int = 1, lineage: Lineage = ()
) -> AppendRequest:
    """Return the primary's request to replicate the operations after ``base_op`` up to ``op``."""
    return AppendRequest(
        sender=PRIMARY,
        cluster="c1",
        term=term,
        sent_at=0.0,
        base_op=op - 1 if base_op is None else base_op,
        op=op,
        records=(),
        lineage=lineage,
    )


def make_primary_voter(role: Role) -> NodeStateMachine:
    """Return a node that has voted for the primary in term 1."""
    node = NodeStateMachine(InMemoryTriad().hosts[role].config, DiskImage(), 1000.0)
    request = VoteRequest(sender=PRIMARY, cluster="c1", term=0, asked_term=1, has_history=False)
    vote = send_peer_request(node, request)
    assert isinstance(vote, VoteResponse)
    assert vote.granted
    return node


def send_append(
    node: NodeStateMachine, message: AppendRequest, now: float = 1000.0
) -> AppendResponse:
    response = send_peer_request(node, message, now)
    assert isinstance(response, AppendResponse)
    return response


def test_follower_accepts_only_contiguous_appends() -> None:
    """A response's ``op`` is the number of the follower's last stored operation."""
    node = make_primary_voter(SECONDARY)
    initial_lineage = (RecordVersion(1, 1),)
    assert not send_append(node, make_append(op=2)).accepted  # Operation 1 is missing.
    assert send_append(node, make_append(op=1, lineage=initial_lineage)).op == 1
    assert not send_append(node, make_append(op=3)).accepted
    assert send_append(node, make_append(op=2)).op == 2

    # Overlapping and late appends never move the position backwards.
    assert send_append(node, make_append(op=4, base_op=1)).op == 4
    assert send_append(node, make_append(op=2)).op == 4

    # A new term must continue from the follower's last operation, number 4 of term 1.
    diverged_lineage = (RecordVersion(1, 3), RecordVersion(2, 1))
    matching_lineage = (RecordVersion(1, 4), RecordVersion(2, 1))
    assert not send_append(node, make_append(op=1, term=2, lineage=diverged_lineage)).accepted
    assert send_append(node, make_append(op=1, term=2, lineage=matching_lineage)).op == 1
    assert not send_append(node, make_append(op=5, term=1)).accepted


def test_voter_rejects_appends_and_heartbeats_from_older_term() -> None:
    """The new master would never learn of anything that was acknowledged after the vote."""
    node = make_primary_voter(TERTIARY)
    assert send_append(node, make_append(op=1, lineage=(RecordVersion(1, 1),))).accepted

    after_failover = 1000.0 + FAILOVER_S
    vote = send_peer_request(
        node,
        VoteRequest(sender=SECONDARY, cluster="c1", term=1, asked_term=2, has_history=True),
        after_failover,
    )
    assert isinstance(vote, VoteResponse)
    assert vote.granted

    assert not send_append(node, make_append(op=2), after_failover).accepted
    heartbeat_response = send_peer_request(
        node,
        Heartbeat(
            sender=PRIMARY,
            cluster="c1",
            term=1,
            sent_at=after_failover,
            leading=True,
            master=None,
            master_term=0,
            hears=(),
        ),
        after_failover,
    )
    assert isinstance(heartbeat_response, HeartbeatResponse)
    assert not heartbeat_response.accepted
    # The last contact with a master is still the first append.
    assert node._replica.durable.voter.master_seen_at == 1000.0


def test_append_from_sender_with_same_role_is_rejected() -> None:
    """A second node that is configured as the primary must not count towards a quorum."""
    node = NodeStateMachine(InMemoryTriad().hosts[PRIMARY].config, DiskImage(), 1000.0)
    # The append is sent in the primary's name.
    assert not send_append(node, make_append(op=1)).accepted
    assert Role(node.config.role) is PRIMARY
