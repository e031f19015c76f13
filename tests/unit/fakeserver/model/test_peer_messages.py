"""JSON encoding and validation of the messages between nodes."""

from __future__ import annotations

import json

import pytest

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
from palserver.model.seats import CheckoutTombstone, RecordVersion
from tests.support.simulated.fake_triad import (
    PRIMARY,
    SECONDARY,
    TERTIARY,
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
