"""JSON encoding and validation of the messages between nodes."""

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

TOMBSTONE = CheckoutTombstone(id="a", version=RecordVersion(3, 4))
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
        records=(TOMBSTONE,),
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
        newer=(TOMBSTONE,),
    ),
    TableChunkResponse(
        sender=PRIMARY,
        cluster="c1",
        term=3,
        accepted=True,
        number=7,
        start=0,
        total=1,
        records=(TOMBSTONE,),
        lineage=(RecordVersion(3, 4),),
    ),
    HandoverRequest(sender=SECONDARY, cluster="c1", term=5, lineage=(RecordVersion(4, 2),)),
    HandoverResponse(sender=PRIMARY, cluster="c1", term=5, accepted=True),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_message_round_trips_through_json(message: Message) -> None:
    assert decode(message.kind, json.loads(json.dumps(encode(message)))) == message


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_decode_rejects_missing_or_mistyped_field(
    message: Message,
) -> None:
    encoded = encode(message)
    for name in encoded:
        with pytest.raises(ValueError, match=r"\w"):
            decode(message.kind, {key: value for key, value in encoded.items() if key != name})
        with pytest.raises(ValueError, match=r"\w"):
            decode(message.kind, encoded | {name: {}})


@pytest.mark.parametrize(
    "name, invalid_value",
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
def test_decode_rejects_invalid_heartbeat_field(name: str, invalid_value: object) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        decode("heartbeat", encode(MESSAGES[0]) | {name: invalid_value})


def test_decode_rejects_unknown_message_kind() -> None:
    with pytest.raises(ValueError, match="gossip"):
        decode("gossip", {"reply": False})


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
    node = NodeStateMachine(SimulatedFakeTriad().hosts[role].config, DiskImage(), 1000.0)
    request = VoteRequest(sender=PRIMARY, cluster="c1", term=0, asked_term=1, has_history=False)
    vote = send_peer_request(node, request)
    assert isinstance(vote, VoteResponse)
    assert vote.granted
    return node


def send_peer_request(node: NodeStateMachine, message: Message, now: float = 1000.0) -> Message:
    """Deliver another node's request, and return the response."""
    effects = node.handle(PeerCall(token=1, message=message), now)
    (response,) = [effect.message for effect in effects if isinstance(effect, PeerAnswer)]
    return response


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
    node = NodeStateMachine(SimulatedFakeTriad().hosts[PRIMARY].config, DiskImage(), 1000.0)
    # The append is sent in the primary's name.
    assert not send_append(node, make_append(op=1)).accepted
    assert Role(node.config.role) is PRIMARY
