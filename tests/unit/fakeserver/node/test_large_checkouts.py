"""Large checkouts are processed in bounded batches, so that they cannot delay heartbeats."""

from __future__ import annotations

from palserver.model.requests import Checkout, Return
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import (
    HOLDER,
    PRIMARY,
    TTL_S,
    InMemoryTriad,
)

IDS = ("a", "b", "c")
LARGE_SEAT_COUNT = 2_500


def send_checkout(triad: InMemoryTriad, checkout_id: str, count: int = LARGE_SEAT_COUNT) -> int:
    """Request seats from the primary, and return the token for looking up the response."""
    request = Checkout(id=checkout_id, feature="RISK", version="0", count=count, holder=HOLDER)
    return triad.send_request(PRIMARY, request)


def start_triad(*ids: str) -> InMemoryTriad:
    """Start a triad with 10,000 seats, and make a large checkout for each ID."""
    triad = InMemoryTriad(features={"RISK": 10_000})
    triad.start(*Role)
    triad.advance_until_serving(1.0)
    for checkout_id in ids:
        token = send_checkout(triad, checkout_id)
        triad.advance(0.02)
        assert triad.responses[token].status == 201
    return triad


def test_replication_backlog_defers_only_multi_seat_checkouts() -> None:
    """Two checkouts of 2,500 seats fill the backlog, so the third has to be retried."""
    triad = start_triad()
    first, second, third = [send_checkout(triad, checkout_id) for checkout_id in IDS]
    single_seat = send_checkout(triad, "single", count=1)
    triad.advance(0.02)
    third_retry = send_checkout(triad, "c")
    triad.advance(0.02)

    assert triad.responses[third].status >= 400
    for token in (first, second, single_seat, third_retry):
        assert triad.responses[token].status < 400


def test_large_checkin_is_partly_applied_and_completed_by_retry() -> None:
    """Checkouts a, b and c hold 2,500 seats each. Releasing two fills the replication backlog."""
    triad = start_triad(*IDS)
    first_attempt = triad.send_request(PRIMARY, Return(ids=IDS))
    triad.advance(0.02)
    retry = triad.send_request(PRIMARY, Return(ids=IDS))
    triad.advance(0.02)

    assert str(triad.responses[first_attempt].body["type"]).endswith("overloaded")
    assert triad.responses[first_attempt].body["may_have_acted"]
    # Only c was left to release.
    assert triad.responses[retry].body["results"] == {"a": False, "b": False, "c": True}


def test_large_leases_expire_in_separate_batches() -> None:
    """After a failover, all three leases are due together. One batch would delay heartbeats."""
    triad = start_triad(*IDS)
    triad.crash(PRIMARY)
    triad.advance(3 * TTL_S)
    assert [event.facts["seats"] for *_, event in triad.events_of("expired")] == [
        LARGE_SEAT_COUNT
    ] * 3


def test_small_leases_expire_in_batches_of_100() -> None:
    """After a failover, all leases are due together.

    A longer batch could get the master deposed, which would extend the rest by another TTL.
    """
    triad = start_triad()
    for number in range(250):
        send_checkout(triad, str(number), 1)
    triad.advance(0.02)
    triad.crash(PRIMARY)
    triad.advance(3 * TTL_S)
    assert [event.facts["seats"] for *_, event in triad.events_of("expired")] == [100, 100, 50]
