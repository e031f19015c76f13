"""Checkouts of many seats: no event and no message is so large that a heartbeat is late."""

from __future__ import annotations

import json

from fakeserver.consensus.replication import LogReplicator
from fakeserver.model import peer_messages
from palserver.model.requests import Checkout, Return
from palserver.model.roles import Role
from palserver.model.seats import RecordVersion, SeatGrant, SeatRecord
from tests.support.simulated.fake_triad import (
    HOLDER,
    PRIMARY,
    SECONDARY,
    TTL_S,
    SimulatedFakeTriad,
)

IDS = ("a", "b", "c")
COUNT = 2_500


def take(triad: SimulatedFakeTriad, checkout_id: str, count: int = COUNT) -> int:
    """Ask the primary for seats; return the token of the answer."""
    asked = Checkout(id=checkout_id, feature="RISK", version="0", count=count, holder=HOLDER)
    return triad.send_request(PRIMARY, asked)


def triad_with(*ids: str) -> SimulatedFakeTriad:
    """Return a triad in which each of these ids holds many seats."""
    triad = SimulatedFakeTriad(features={"RISK": 10_000})
    triad.start(*Role)
    triad.advance_until_serving(1.0)
    for checkout_id in ids:
        token = take(triad, checkout_id)
        triad.advance(0.02)
        assert triad.responses[token].status == 201
    return triad


def test_only_single_seats_are_granted_while_thousands_wait_for_a_second_node() -> None:
    """E4, E5."""
    triad = triad_with()
    tokens = [*[take(triad, each) for each in IDS], take(triad, "single", 1)]
    triad.advance(0.02)
    tokens.append(take(triad, "c"))
    triad.advance(0.02)
    assert [triad.responses[token].status < 400 for token in tokens] == [1, 1, 0, 1, 1]


def test_a_return_of_thousands_of_seats_advances_each_time_it_is_asked() -> None:
    """E4, E5."""
    triad = triad_with(*IDS)
    first = triad.send_request(PRIMARY, Return(ids=IDS))
    triad.advance(0.02)
    second = triad.send_request(PRIMARY, Return(ids=IDS))
    triad.advance(0.02)
    assert str(triad.responses[first].body["type"]).endswith("overloaded")
    assert triad.responses[first].body["may_have_acted"]
    assert triad.responses[second].body["results"] == {"a": False, "b": False, "c": True}


def test_large_leases_expire_one_after_another() -> None:
    """E3, E5: after a failover all leases that nobody renews end at the same moment."""
    triad = triad_with(*IDS)
    triad.crash(PRIMARY)
    triad.advance(3 * TTL_S)
    assert [event.facts["seats"] for *_, event in triad.events_of("expired")] == [COUNT] * 3


def test_many_small_leases_expire_a_hundred_at_a_time() -> None:
    """E3, E5: a master that is deposed meanwhile would give the rest another lease time."""
    triad = triad_with()
    for number in range(250):
        take(triad, str(number), 1)
    triad.advance(0.02)
    triad.crash(PRIMARY)
    triad.advance(3 * TTL_S)
    assert [event.facts["seats"] for *_, event in triad.events_of("expired")] == [100, 100, 50]


def append_of(ids: list[str]) -> peer_messages.AppendRequest:
    """Return the message to a node that lacks a seat of each id, with the longest of holders."""
    log = LogReplicator(
        role=PRIMARY, cluster="c", lineage=(RecordVersion(1, 1),), resend_s=1.0, chunk_size=500
    )
    log.on_caught_up(SECONDARY, 1)
    holder = json.dumps({"user": "x" * 12_000})
    seats = [
        SeatRecord(
            feature="RISK",
            index=index,
            version=log.next_version,
            seq=1,
            grant=SeatGrant(
                id=each, version="0", count=1, holder_json=holder, ttl_s=1, granted_at=0
            ),
        )
        for index, each in enumerate(ids)
    ]
    log.add(tuple(seats))
    return dict(log.collect_due_appends(0.0))[SECONDARY]


def test_the_holder_of_many_seats_travels_once() -> None:
    """E4: a node refuses a message of more than 16 MB, however often it is repeated."""
    append = append_of(["a"] * 1_000 + ["b"] * 1_000)
    text = json.dumps(peer_messages.encode(append))
    assert len(append.records) == 2_000 < len(text) < 50_000
    assert peer_messages.decode("append", json.loads(text)) == append


def test_many_long_holders_are_fetched_in_pieces() -> None:
    """E2: the message has only the lineage."""
    assert append_of([str(number) for number in range(2_000)]).lineage
