"""Elections send only the records that the other node lacks (E1 to E3, E6)."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from fakeserver.consensus.durable_state import INITIAL_NOOP
from fakeserver.consensus.replication import MAX_RECENT_OPS, LogReplicator
from fakeserver.consensus.states import ReplicaState
from fakeserver.faults.failpoints import PLACES
from fakeserver.model.events import (
    AppendPiece,
    AppendRecords,
    CompactLog,
    DiskImage,
    Effect,
    JournalLine,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    SaveBallot,
    Tick,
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
    VoteResponse,
)
from fakeserver.node.node import NodeStateMachine
from palserver.model.requests import Checkout, Return
from palserver.model.roles import Role
from palserver.model.seats import (
    INITIAL_VERSION,
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatGrant,
    SeatRecord,
)
from tests.support.simulated.fake_triad import (
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    SimulatedFakeTriad,
    SimulatedHost,
)

SEATS = 2  # of the only pool of the virtual triad
RETURNED = 500


class MessageLog:
    """Records all messages that the nodes of a triad send."""

    def __init__(self, triad: SimulatedFakeTriad) -> None:
        self.messages: list[Message] = []
        send, answer = triad._send_peer_request, triad._send_peer_response

        def sent(sender: Role, to: Role, message: Message) -> None:
            self.messages.append(message)
            send(sender, to, message)

        def answered(effect: PeerAnswer) -> None:
            self.messages.append(effect.message)
            answer(effect)

        triad._send_peer_request, triad._send_peer_response = sent, answered  # type: ignore[method-assign]

    def records(self) -> list[int]:
        """Return the number of records in each message that had any."""
        return [
            len(message.records)
            for message in self.messages
            if isinstance(message, AppendRequest | TableChunkResponse) and message.records
        ]


def vote_of_tertiary(term: int, lineage: Lineage) -> VoteResponse:
    """Return the tertiary's vote for a candidate in ``term``."""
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


def identity(number: int) -> str:
    """Return a checkout id."""
    return f"00000000-0000-4000-8000-{number:012}"


def returned(triad: SimulatedFakeTriad, first: int, count: int) -> None:
    """Return many ids to the master, ten in each request."""
    master = triad.master()
    assert master is not None
    for start in range(first, first + count, 10):
        triad.send_request(master, Return(ids=tuple(map(identity, range(start, start + 10)))))
    triad.advance(0.1)


def ready_triad(*, primary_is_master: bool = True, piece_records: int = 500) -> SimulatedFakeTriad:
    """Return a triad with three running nodes and the primary as master."""
    triad = SimulatedFakeTriad(primary_is_master=primary_is_master, ttl_s=1.0)
    for host in triad.hosts.values():
        host.config = replace(host.config, chunk_size=piece_records)
    triad.start(*Role)
    triad.advance_until_serving(1.0)
    triad.advance(0.1)
    return triad


def test_a_failover_sends_and_writes_no_record() -> None:
    """E1, E3, E7: an election costs the same with any number of seats and dead ids."""
    triad = ready_triad()
    triad.send_request(
        PRIMARY, Checkout(id="a", feature="RISK", version="0", count=2, holder=HOLDER)
    )
    returned(triad, 0, RETURNED)
    sent, written = MessageLog(triad), list[Effect]()
    carry_out = triad._apply_effect

    def carried_out(role: Role, host: SimulatedHost, effect: Effect) -> None:
        written.append(effect)
        carry_out(role, host, effect)

    triad._apply_effect = carried_out  # type: ignore[method-assign]
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(1.0) is SECONDARY
    assert sent.records() == []
    logged = [each for each in written if isinstance(each, AppendRecords)]
    assert len(logged) == 2  # the barrier, on two nodes
    assert not any(each.records for each in logged)
    assert not any(isinstance(each, AppendPiece | CompactLog) for each in written)


def test_a_node_that_comes_back_gets_what_changed_while_it_was_away() -> None:
    """E2, E6: the primary knows what was before, and the handover sends nothing."""
    triad = ready_triad()
    returned(triad, 0, RETURNED)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    returned(triad, RETURNED, 20)
    sent = MessageLog(triad)
    triad.start(PRIMARY)
    triad.advance(0.5)
    assert triad.master() is PRIMARY
    assert sent.records() == [20]
    assert (
        triad.node(PRIMARY)._replica.durable.table.get_tombstone(identity(RETURNED + 19))
        is not None
    )
    assert_in_step_is_the_same(triad)


def test_a_wiped_node_gets_the_table_in_pieces_while_the_master_serves() -> None:
    """E2: a piece has a bounded size, whatever the table's."""
    triad = ready_triad(piece_records=7)
    returned(triad, 0, RETURNED)
    triad.advance(0.5)
    triad.wipe_disk(TERTIARY)
    sent = MessageLog(triad)
    triad.start(TERTIARY)
    triad.advance(0.5)
    assert sum(sent.records()) == RETURNED
    assert max(sent.records()) == 7
    assert triad.serving_roles() == [PRIMARY]
    assert_in_step_is_the_same(triad)


def test_an_operation_that_is_too_large_for_one_message_travels_in_pieces() -> None:
    """E2, E4: a node refuses a message above its limit, however often the master repeats it."""
    triad = ready_triad(piece_records=7)
    sent = MessageLog(triad)
    token = triad.send_request(PRIMARY, Return(ids=tuple(map(identity, range(250)))))
    triad.advance(0.3)
    assert triad.responses[token].status == 200
    assert max(sent.records()) == 7
    assert not triad.events_of("deposed")
    assert_in_step_is_the_same(triad)


def test_a_checkout_cannot_take_more_seats_than_a_master_writes_in_time() -> None:
    """E8: each seat is a record, and all of a checkout are one operation."""
    triad = SimulatedFakeTriad(features={"RISK": 200_000})
    triad.start(*Role)
    asked = Checkout(id="a", feature="RISK", version="0", count=10_001, holder=HOLDER)
    answer = triad.responses[triad.send_request(triad.advance_until_serving(1.0), asked)]
    assert answer.status == 409
    assert answer.body["code"] == -26
    assert "10000" in str(answer.body["detail"])


def assert_in_step_is_the_same(triad: SimulatedFakeTriad) -> None:
    """E2: nodes at the same operation of the same master must have the same table."""
    tables: dict[RecordVersion, set[Record]] = {}
    for role in Role:
        if triad.hosts[role].node is None:
            continue
        durable = triad.node(role)._replica.durable
        if durable.last_applied > INITIAL_VERSION:
            here = {
                replace(record, grant=None) if isinstance(record, SeatRecord) else record
                for record in durable.table.records()
            }
            assert tables.setdefault(durable.last_applied, here) == here, role


@pytest.mark.parametrize("seed", range(20))
def test_nodes_in_step_have_the_same_table_through_every_kind_of_election(seed: int) -> None:
    """E2, E3: a message omits only what its receiver has. No dead id expires in this test."""
    rng = random.Random(seed)
    triad = ready_triad(primary_is_master=rng.random() < 0.5)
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
                triad.start(*(each for each in Role if triad.hosts[each].node is None))
            case _ if (master := triad.master()) is not None:
                triad.send_request(
                    master,
                    Checkout(
                        id=identity(number),
                        feature="RISK",
                        version="0",
                        count=1,
                        holder=HOLDER,
                        queue=rng.random() < 0.5,
                    ),
                )
                triad.send_request(
                    master,
                    Return(
                        ids=(
                            (identity(number - rng.randrange(3)),)
                            if number > 3
                            else (identity(number),)
                        )
                    ),
                )
                number += 1
        triad.advance(rng.choice((0.002, 0.02, 0.2, 0.6)))
        assert_in_step_is_the_same(triad)


# --- single nodes ---------------------------------------------------------------------------------


def follower(role: Role) -> NodeStateMachine:
    """Return a node at operation 2 of term 1, in which the id "a" was returned."""
    dead = (CheckoutTombstone(id="a", version=RecordVersion(1, 2)),)
    ballot = SaveBallot(cluster="c1", term=1, voted_for=PRIMARY, incarnation=1)
    disk = DiskImage(ballot=ballot, records=dead, lineage=(RecordVersion(1, 2),))
    return NodeStateMachine(SimulatedFakeTriad().hosts[role].config, disk, 1000.0)


def send(node: NodeStateMachine, message: Message, now: float) -> Message:
    """Send a request to a node, and return its reply."""
    (reply,) = [
        effect.message
        for effect in node.handle(PeerCall(token=1, message=message), now)
        if isinstance(effect, PeerAnswer)
    ]
    return reply


@pytest.mark.parametrize("op, accepted", [(1, True), (2, True), (3, False)])
def test_a_handover_of_a_table_that_the_successor_lacks_is_refused(
    op: int, *, accepted: bool
) -> None:
    """E6: the successor was restarted in the meantime."""
    message = HandoverRequest(
        sender=SECONDARY, cluster="c1", term=2, lineage=(RecordVersion(1, op),)
    )
    reply = send(follower(PRIMARY), message, 1001.0)
    assert isinstance(reply, HandoverResponse)
    assert reply.accepted is accepted


def test_a_failpoint_of_a_grant_is_not_the_barrier() -> None:
    """The records of the barrier are written like those of a grant, but are not a grant."""
    grant = SeatGrant(id="a", version="0", count=1, holder_json="{}", ttl_s=1.0, granted_at=0.0)
    written = AppendRecords(
        records=(
            SeatRecord(feature="RISK", index=0, version=RecordVersion(2, 1), seq=1, grant=grant),
        ),
        lineage=(),
    )
    find = PLACES["after_persist_before_replicate"]
    assert find(Tick(), (written,)) == 1
    assert find(Tick(), (written, JournalLine(name="elected"))) is None


def replication() -> LogReplicator:
    """Return the log of a master that has just begun term 2."""
    lineage = (RecordVersion(1, 5), RecordVersion(2, INITIAL_NOOP))
    return LogReplicator(role=PRIMARY, cluster="c1", lineage=lineage, resend_s=1.0, chunk_size=500)


def test_a_master_tells_both_nodes_its_lineage_once_and_again_after_a_heartbeat() -> None:
    """E2: a node that fetches what it lacks refuses until it has that."""
    log = replication()
    (_, offered), (_, to_tertiary) = log.collect_due_appends(0.0)
    assert offered.lineage == (RecordVersion(1, 5), RecordVersion(2, INITIAL_NOOP))
    assert offered is to_tertiary, "encoded twice"
    refused = AppendResponse(
        sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=False, op=0
    )
    log.on_append_response(refused)
    assert log.collect_due_appends(0.0) == []
    log.on_heartbeat_response(
        HeartbeatResponse(sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=False, op=0)
    )
    assert dict(log.collect_due_appends(0.0)).keys() == {SECONDARY}


@pytest.mark.parametrize(
    "operations, is_kept", [(MAX_RECENT_OPS, True), (MAX_RECENT_OPS + 1, False)]
)
def test_a_node_that_lacks_an_operation_more_than_are_kept_is_told_the_lineage(
    operations: int, *, is_kept: bool
) -> None:
    """E2: it can get single operations only if the first missing one is still stored."""
    log = replication()
    assert SECONDARY in dict(log.collect_due_appends(0.0))
    log.on_append_response(
        AppendResponse(
            sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=True, op=INITIAL_NOOP
        )
    )
    for _ in range(operations):
        log.add(())
    message = dict(log.collect_due_appends(0.0))[SECONDARY]
    assert message.op == INITIAL_NOOP + operations
    assert message.base_op == (INITIAL_NOOP if is_kept else message.op)
    assert message.lineage == (
        () if is_kept else (RecordVersion(1, 5), RecordVersion(2, message.op))
    )


def asked_for_votes(node: NodeStateMachine) -> int:
    """Let the node hear only the tertiary until it asks for votes. Return the term."""
    for now in (1000.5, 1000.6):
        beat = Heartbeat(
            sender=TERTIARY,
            cluster="c1",
            term=1,
            sent_at=now,
            leading=False,
            master=None,
            master_term=0,
            hears=(),
        )
        node.handle(PeerCall(token=1, message=beat), now)
    wanted = node._replica._election._candidacy
    assert wanted is not None
    return wanted.term


def test_a_new_master_first_fetches_what_its_voter_has_and_it_lacks() -> None:
    """E3: the vote itself contains no record."""
    node = follower(SECONDARY)
    term = asked_for_votes(node)
    lineage = (RecordVersion(1, 3),)
    effects = node.handle(PeerReply(message=vote_of_tertiary(term, lineage)), 1000.7)
    (ask,) = [
        effect.message
        for effect in effects
        if isinstance(effect, PeerSend) and isinstance(effect.message, TableChunkRequest)
    ]
    assert ask.since == RecordVersion(1, 2)
    assert ask.start == 0
    assert ask.newer == ()
    assert node._replica.durable.last_applied == RecordVersion(1, 2)
    dead = CheckoutTombstone(id="b", version=RecordVersion(1, 3))
    piece = TableChunkResponse(
        sender=TERTIARY,
        cluster="c1",
        term=term,
        accepted=True,
        number=ask.number,
        start=0,
        total=1,
        records=(dead,),
        lineage=lineage,
    )
    node.handle(PeerReply(message=piece), 1000.7)
    assert node._replica.replication is not None
    assert node._replica.durable.table.get_tombstone("b") == dead
    assert node._replica.durable.lineage == (*lineage, RecordVersion(term, INITIAL_NOOP))


@pytest.mark.parametrize("older", [0, 1])
def test_a_vote_that_answers_an_earlier_try_makes_no_master(older: int) -> None:
    """E1: this node may have voted for another candidate in that term."""
    node = follower(SECONDARY)
    asked_term = asked_for_votes(node)
    node.handle(PeerReply(message=vote_of_tertiary(asked_term - older, ())), 1000.7)
    assert node._replica.state is (ReplicaState.FOLLOWING if older else ReplicaState.BARRIER)
