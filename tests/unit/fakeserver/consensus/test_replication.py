"""Which appends a master sends to its followers (E2, E4)."""

from __future__ import annotations

import json

import pytest

from fakeserver.consensus.durable_state import INITIAL_NOOP
from fakeserver.consensus.replication import MAX_RECENT_OPS, LogReplicator
from fakeserver.model import peer_messages
from fakeserver.model.peer_messages import (
    AppendResponse,
    HeartbeatResponse,
)
from palserver.model.seats import (
    RecordVersion,
    SeatGrant,
    SeatRecord,
)
from tests.support.simulated.fake_triad import (
    PRIMARY,
    SECONDARY,
)


def make_replicator() -> LogReplicator:
    """Return the replicator of a new master in term 2. Term 1 ended at operation 5."""
    lineage = (RecordVersion(1, 5), RecordVersion(2, INITIAL_NOOP))
    return LogReplicator(role=PRIMARY, cluster="c1", lineage=lineage, resend_s=1.0, chunk_size=500)


def test_rejected_initial_append_is_resent_only_after_heartbeat() -> None:
    """A follower rejects appends while it fetches a snapshot, so an immediate retry is useless."""
    replicator = make_replicator()
    (_, to_secondary), (_, to_tertiary) = replicator.collect_due_appends(now=0.0)
    assert to_secondary.lineage == (RecordVersion(1, 5), RecordVersion(2, INITIAL_NOOP))
    # Both followers share one message object, so that it is encoded only once.
    assert to_secondary is to_tertiary, "encoded twice"

    rejection = AppendResponse(
        sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=False, op=0
    )
    replicator.on_append_response(rejection)
    assert replicator.collect_due_appends(now=0.0) == []

    replicator.on_heartbeat_response(
        HeartbeatResponse(sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=False, op=0)
    )
    assert dict(replicator.collect_due_appends(now=0.0)).keys() == {SECONDARY}


@pytest.mark.parametrize(
    "missed_count, is_retained", [(MAX_RECENT_OPS, True), (MAX_RECENT_OPS + 1, False)]
)
def test_follower_behind_retained_operations_must_fetch_snapshot(
    missed_count: int, *, is_retained: bool
) -> None:
    """The master retains only its latest operations, and resends those that a follower missed.

    A follower that is further behind gets no operations (``base_op == op``). It gets the master's
    log history (lineage) instead, which makes it fetch a snapshot.
    """
    replicator = make_replicator()
    assert SECONDARY in dict(replicator.collect_due_appends(now=0.0))
    replicator.on_append_response(
        AppendResponse(
            sender=SECONDARY, cluster="c1", term=2, sent_at=0.0, accepted=True, op=INITIAL_NOOP
        )
    )

    for _ in range(missed_count):
        replicator.add(())
    message = dict(replicator.collect_due_appends(now=0.0))[SECONDARY]
    assert message.op == INITIAL_NOOP + missed_count
    assert message.base_op == (INITIAL_NOOP if is_retained else message.op)
    assert message.lineage == (
        () if is_retained else (RecordVersion(1, 5), RecordVersion(2, message.op))
    )


def make_append_with_large_holders(ids: list[str]) -> peer_messages.AppendRequest:
    """Return the request that replicates one seat per checkout ID, each with a 12 kB holder."""
    replicator = LogReplicator(
        role=PRIMARY, cluster="c", lineage=(RecordVersion(1, 1),), resend_s=1.0, chunk_size=500
    )
    replicator.on_caught_up(SECONDARY, 1)
    holder = json.dumps({"user": "x" * 12_000})
    seats = [
        SeatRecord(
            feature="RISK",
            index=index,
            version=replicator.next_version,
            seq=1,
            grant=SeatGrant(
                id=checkout_id, version="0", count=1, holder_json=holder, ttl_s=1, granted_at=0
            ),
        )
        for index, checkout_id in enumerate(ids)
    ]
    replicator.add(tuple(seats))
    return dict(replicator.collect_due_appends(now=0.0))[SECONDARY]


def test_append_encodes_holder_once_per_checkout() -> None:
    """Repeating a 12 kB holder for each seat would exceed the message limit of 16 MiB."""
    append = make_append_with_large_holders(["a"] * 1_000 + ["b"] * 1_000)
    text = json.dumps(peer_messages.encode(append))
    assert len(append.records) == 2_000
    assert 2_000 < len(text) < 50_000
    assert peer_messages.decode("append", json.loads(text)) == append


def test_oversized_append_falls_back_to_snapshot() -> None:
    """2,000 holders of 12 kB do not fit in one message."""
    # An append with a lineage (the master's log history) makes the follower fetch a snapshot.
    assert make_append_with_large_holders([str(number) for number in range(2_000)]).lineage
