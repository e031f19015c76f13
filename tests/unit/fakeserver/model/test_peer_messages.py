"""The JSON of messages between nodes, and how a follower stores a master's records (E2)."""

from __future__ import annotations

import json

import pytest

from fakeserver.model.events import DiskImage, PeerAnswer, PeerCall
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
    decode,
    encode,
)
from fakeserver.node.node import NodeStateMachine
from palserver.model.roles import Role
from palserver.model.seats import CheckoutTombstone, RecordVersion
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    SimulatedFakeTriad,
)

DEAD = CheckoutTombstone(id="a", version=RecordVersion(3, 4))
MESSAGES: list[Message] = [
    Heartbeat(
        sender=PRIMARY,
        cluster="c1",
        term=3,
        sent_at=1.5,
        leading=True,
        master=PRIMARY,
        master_term=3,
        hears=(SECONDARY, TERTIARY),
    ),
    Heartbeat(
        sender=TERTIARY,
        cluster="c1",
        term=0,
        sent_at=0.0,
        leading=False,
        master=None,
        master_term=0,
        hears=(),
    ),
    HeartbeatResponse(sender=SECONDARY, cluster="c1", term=3, sent_at=1.5, accepted=True, op=7),
    VoteRequest(sender=SECONDARY, cluster="c1", term=3, asked_term=4, has_history=True),
    VoteResponse(
        sender=TERTIARY,
        cluster="c1",
        term=4,
        asked_term=4,
        granted=True,
        early=False,
        retry_s=0.0,
        has_history=True,
        lineage=(RecordVersion(2, 8), RecordVersion(3, 9)),
    ),
    AppendRequest(
        sender=PRIMARY,
        cluster="c1",
        term=3,
        sent_at=1.5,
        base_op=3,
        op=4,
        records=(DEAD,),
        lineage=(RecordVersion(3, 4),),
    ),
    AppendResponse(sender=SECONDARY, cluster="c1", term=3, sent_at=1.5, accepted=False, op=0),
    TableChunkRequest(
        sender=SECONDARY,
        cluster="c1",
        term=3,
        number=7,
        since=RecordVersion(2, 8),
        start=0,
        has=RecordVersion(2, 9),
        newer=(DEAD,),
    ),
    TableChunkResponse(
        sender=PRIMARY,
        cluster="c1",
        term=3,
        accepted=True,
        number=7,
        start=0,
        total=1,
        records=(DEAD,),
        lineage=(RecordVersion(3, 4),),
    ),
    HandoverRequest(sender=SECONDARY, cluster="c1", term=5, lineage=(RecordVersion(4, 2),)),
    HandoverResponse(sender=PRIMARY, cluster="c1", term=5, accepted=True),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_every_message_is_the_same_after_json(message: Message) -> None:
    """Encoding and decoding lose nothing."""
    assert decode(message.kind, json.loads(json.dumps(encode(message)))) == message


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_with_any_member_missing_or_of_another_type_is_a_value_error(
    message: Message,
) -> None:
    """The whole body is refused."""
    whole = encode(message)
    for name in whole:
        with pytest.raises(ValueError, match=r"\w"):
            decode(message.kind, {key: value for key, value in whole.items() if key != name})
        with pytest.raises(ValueError, match=r"\w"):
            decode(message.kind, whole | {name: {}})


@pytest.mark.parametrize(
    "name, wrong",
    [
        ("sender", "quaternary"),
        ("term", -1),
        ("term", True),
        ("term", 1.5),
        ("sent_at", float("nan")),
        ("sent_at", True),
        ("leading", 1),
        ("hears", ["x"]),
        ("master", "x"),
    ],
)
def test_a_member_with_an_invalid_value_is_a_value_error(name: str, wrong: object) -> None:
    """Invalid values are not corrected."""
    with pytest.raises(ValueError, match=r"\w"):
        decode("heartbeat", encode(MESSAGES[0]) | {name: wrong})


def test_an_unknown_kind_is_a_value_error() -> None:
    """There are five kinds."""
    with pytest.raises(ValueError, match="gossip"):
        decode("gossip", {"reply": False})


# --- a follower -----------------------------------------------------------------------------------


def append(
    op: int, *, base_op: int | None = None, term: int = 1, lineage: Lineage = ()
) -> AppendRequest:
    """Return an append message of the primary as master."""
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


def voter(role: Role) -> NodeStateMachine:
    """Return a node that has voted for the primary in term 1."""
    node = NodeStateMachine(SimulatedFakeTriad().hosts[role].config, DiskImage(), 1000.0)
    ask = VoteRequest(sender=PRIMARY, cluster="c1", term=0, asked_term=1, has_history=False)
    vote = send(node, ask)
    assert isinstance(vote, VoteResponse)
    assert vote.granted
    return node


def send(node: NodeStateMachine, message: Message, now: float = 1000.0) -> Message:
    """Send a message to a node, and return its reply."""
    effects = node.handle(PeerCall(token=1, message=message), now)
    (reply,) = [effect.message for effect in effects if isinstance(effect, PeerAnswer)]
    return reply


def send_append(
    node: NodeStateMachine, message: AppendRequest, now: float = 1000.0
) -> AppendResponse:
    """Send an append message to a follower, and return its reply."""
    reply = send(node, message, now)
    assert isinstance(reply, AppendResponse)
    return reply


def test_a_follower_acknowledges_only_what_follows_without_a_gap() -> None:
    """E2: its position never decreases, even if messages are late or repeated."""
    node, first = voter(SECONDARY), (RecordVersion(1, 1),)
    assert not send_append(node, append(2)).accepted  # it does not have the first operation
    assert send_append(node, append(1, lineage=first)).op == 1
    assert not send_append(node, append(3)).accepted
    assert send_append(node, append(2)).op == 2
    assert send_append(node, append(4, base_op=1)).op == 4
    assert send_append(node, append(2)).op == 4
    # A new master begins with the table of another operation, or with this one.
    other, same = (
        (RecordVersion(1, 3), RecordVersion(2, 1)),
        (RecordVersion(1, 4), RecordVersion(2, 1)),
    )
    assert not send_append(node, append(1, term=2, lineage=other)).accepted
    assert send_append(node, append(1, term=2, lineage=same)).op == 1
    assert not send_append(node, append(5, term=1)).accepted


def test_after_a_vote_a_node_acknowledges_nothing_of_an_older_term() -> None:
    """E1: its vote contained everything that counts of earlier terms."""
    node = voter(TERTIARY)
    assert send_append(node, append(1, lineage=(RecordVersion(1, 1),))).accepted
    later = 1000.0 + FAILOVER_S
    vote = send(
        node,
        VoteRequest(sender=SECONDARY, cluster="c1", term=1, asked_term=2, has_history=True),
        later,
    )
    assert isinstance(vote, VoteResponse)
    assert vote.granted
    assert not send_append(node, append(2), later).accepted
    beat = send(
        node,
        Heartbeat(
            sender=PRIMARY,
            cluster="c1",
            term=1,
            sent_at=later,
            leading=True,
            master=None,
            master_term=0,
            hears=(),
        ),
        later,
    )
    assert isinstance(beat, HeartbeatResponse)
    assert not beat.accepted
    assert node._replica.durable.voter.master_seen_at == 1000.0


def test_a_message_that_claims_the_own_role_is_refused() -> None:
    """A second node with the same role must not count as another voter."""
    node = NodeStateMachine(SimulatedFakeTriad().hosts[PRIMARY].config, DiskImage(), 1000.0)
    assert not send_append(node, append(1)).accepted
    assert Role(node.config.role) is PRIMARY
