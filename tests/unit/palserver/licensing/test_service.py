"""Checkouts, renewals, check-ins and queueing on a simulated triad (G2 to G4, G6, E3, E4)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.model.events import Answer, Tick
from palserver.model.requests import Checkout, ClientCall, Renew, Request, Return, Status, Usage
from palserver.model.roles import Role
from palserver.model.seats import first_fencing_token
from palserver.model.timing import (
    CLOCK_DRIFT_MARGIN,
    MIN_TOMBSTONE_LIFETIME_S,
    queue_poll_interval_s,
)
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HEARTBEAT_S,
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    TTL_S,
    InMemoryTriad,
)

CHECKOUT_A = Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER, nonce="n1")
TTL_WITH_MARGIN_S = TTL_S * (1 + CLOCK_DRIFT_MARGIN)


@pytest.fixture
def triad() -> InMemoryTriad:
    """A triad with a pool of two seats and the primary as master."""
    cluster = InMemoryTriad()
    cluster.start(*Role)
    cluster.advance_until_serving(0.1)
    cluster.advance(0.5)
    return cluster


def call_master(triad: InMemoryTriad, request: Request) -> Answer:
    """Send a request to the master, allow time for replication, and return the response."""
    master = triad.master()
    assert master is not None
    token = triad.send_request(master, request)
    triad.advance(0.005)
    return triad.responses[token]


def problem_name(response: Answer) -> str:
    """Return an error response's problem name, such as "seats-taken", or else its status."""
    return str(response.body.get("type", response.status)).rpartition(":")[2]


def pool_usage(triad: InMemoryTriad) -> dict[str, object]:
    """Request the usage report, and return the entry of its only feature."""
    features = call_master(triad, Usage()).body["features"]
    assert isinstance(features, list)
    entry: dict[str, object] = features[0]
    return entry


def keep_renewing(triad: InMemoryTriad, lease_id: str, seconds: float) -> None:
    """Let time pass while a client renews its lease."""
    end = triad.now + seconds
    while triad.now < end:
        call_master(triad, Renew(ids=(lease_id,)))
        triad.advance(TTL_S / 4)


# --- the logs -------------------------------------------------------------------------------------


def report_log_entries(triad: InMemoryTriad) -> list[tuple[object, ...]]:
    """Return ``(node, term, event, checkout ID)`` for each line in the nodes' report logs."""
    return [
        (line["node"], line["term"], line["event"], line.get("id"))
        for _, _, line in triad.report_lines
    ]


def test_report_log_and_debug_log_record_same_events(triad: InMemoryTriad) -> None:
    """The pool has two seats, so the third checkout is denied and the fourth is queued."""
    call_master(triad, CHECKOUT_A)
    call_master(triad, replace(CHECKOUT_A, id="b"))
    call_master(triad, replace(CHECKOUT_A, id="c"))
    call_master(triad, replace(CHECKOUT_A, id="d", queue=True))
    # The queued checkout gets the freed seat, and then both remaining leases expire.
    call_master(triad, Return(ids=("a",)))
    call_master(triad, replace(CHECKOUT_A, id="d", queue=True))
    triad.advance(2 * TTL_WITH_MARGIN_S)

    expected_events = ["OUT", "OUT", "DENIED", "QUEUED", "IN", "DEQUEUED", "OUT", "IN", "IN"]
    events = [line for _, _, line in triad.report_lines if line["event"] != "CONNECTED"]
    debug_lines = [text for _, _, text in triad.debug_lines]
    assert [line["event"] for line in events] == expected_events
    assert [
        text.partition(":")[0] for text in debug_lines if ': "RISK" ann@pc7' in text
    ] == expected_events

    # The report log has the details as fields, and the debug log has the same reasons as text.
    granted = events[0]
    denied = events[2]
    expired = events[-1]
    assert granted == {
        "node": "27000@lic1",
        "role": "primary",
        "term": 1,
        "event": "OUT",
        "id": "a",
        "feature": "RISK",
        "version": "0",
        "count": 1,
        "holder": HOLDER,
        "seq": 1,
    }
    assert denied["type"] == "urn:palclient:problem:seats-taken"
    assert denied["code"] == -4
    assert denied["reason"] == "All seats are taken"
    assert expired["reason"] == "EXPIRED"
    assert 'IN: "RISK" ann@pc7  (EXPIRED)' in debug_lines
    assert 'DENIED: "RISK" ann@pc7  (All seats are taken. (-4,0))' in debug_lines


def test_new_master_writes_report_log_under_its_own_term(triad: InMemoryTriad) -> None:
    call_master(triad, CHECKOUT_A)
    triad.crash(PRIMARY)
    triad.advance_until_serving(2.0)
    call_master(triad, Return(ids=("a",)))
    new_master_and_term = ("27001@lic2", 2)
    assert report_log_entries(triad) == [
        ("27000@lic1", 1, "CONNECTED", None),
        ("27000@lic1", 1, "OUT", "a"),
        (*new_master_and_term, "CONNECTED", None),
        (*new_master_and_term, "IN", "a"),
    ]


def test_grant_is_logged_even_if_client_disconnects(
    triad: InMemoryTriad,
) -> None:
    """The seat stays taken until its lease expires."""
    token = triad.send_request(PRIMARY, CHECKOUT_A)
    triad.disconnect_client(PRIMARY, token)
    triad.advance(0.005)
    assert token not in triad.responses
    assert report_log_entries(triad)[1:] == [("27000@lic1", 1, "OUT", "a")]


# --- checkouts ------------------------------------------------------------------------------------


def test_grant_response_has_all_protocol_fields(triad: InMemoryTriad) -> None:
    response = call_master(triad, CHECKOUT_A)
    assert response.status == 201
    assert response.body == {
        "node": "27000@lic1",
        "role": "primary",
        "cluster": "c1",
        "term": 1,
        "id": "a",
        "feature": "RISK",
        "version": "0",
        "count": 1,
        "seq": 1,
        "ttl_s": TTL_S,
        "renew_s": pytest.approx(TTL_S / 3),
        "granted_at": response.body["granted_at"],
        "nonce": "n1",
        "waited_s": 0.0,
        "borrow_limit_s": 7 * 24 * 3600.0,
    }


def test_checkout_retry_returns_same_grant_even_after_failover(triad: InMemoryTriad) -> None:
    call_master(triad, CHECKOUT_A)
    retry = call_master(triad, CHECKOUT_A)
    assert retry.status == 200
    assert retry.body["seq"] == 1
    assert retry.body["ttl_s"] == TTL_S

    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    retry_after_failover = call_master(triad, CHECKOUT_A)
    assert retry_after_failover.status == 200
    assert retry_after_failover.body["seq"] == 1
    assert retry_after_failover.body["role"] == "secondary"
    assert pool_usage(triad)["in_use"] == 1


@pytest.mark.parametrize(
    "conflicting_checkout",
    [
        replace(CHECKOUT_A, count=2),
        replace(CHECKOUT_A, version="1"),
        replace(CHECKOUT_A, holder={"user": "bob", "host": "pc7"}),
        replace(CHECKOUT_A, feature="OTHER"),
    ],
)
def test_different_checkout_with_id_of_active_lease_is_rejected(
    triad: InMemoryTriad, conflicting_checkout: Checkout
) -> None:
    call_master(triad, CHECKOUT_A)
    assert problem_name(call_master(triad, conflicting_checkout)) == "other-request"


def test_full_pool_denial_reports_seat_counts(triad: InMemoryTriad) -> None:
    call_master(triad, replace(CHECKOUT_A, count=2))
    response = call_master(triad, replace(CHECKOUT_A, id="b"))
    assert response.status == 409
    assert response.body["code"] == -4
    assert response.body["in_use"] == 2
    assert response.body["total"] == 2


@pytest.mark.parametrize(
    "invalid_request, problem",
    [
        (replace(CHECKOUT_A, feature="NONE"), "feature-unknown"),
        (replace(CHECKOUT_A, count=3), "too-many-asked"),
        (replace(CHECKOUT_A, count=0), "bad-request"),
        (Renew(ids=tuple(str(number) for number in range(1001))), "bad-request"),
        (Return(ids=tuple(str(number) for number in range(1001))), "bad-request"),
    ],
)
def test_invalid_request_gets_specific_problem_type(
    triad: InMemoryTriad, invalid_request: Request, problem: str
) -> None:
    assert problem_name(call_master(triad, invalid_request)) == problem


def test_fencing_token_starts_in_new_terms_range_after_failover(triad: InMemoryTriad) -> None:
    """A grant's ``seq`` is a fencing token, so it must never decrease."""
    call_master(triad, CHECKOUT_A)
    call_master(triad, Return(ids=("a",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert call_master(triad, replace(CHECKOUT_A, id="b")).body["seq"] == first_fencing_token(2) + 1


def test_fencing_token_increases_even_if_last_grant_is_lost(
    triad: InMemoryTriad,
) -> None:
    """The primary stays down, the secondary loses its records, and the tertiary never had them."""
    triad.crash(TERTIARY)
    lost_seq = call_master(triad, CHECKOUT_A).body["seq"]
    triad.crash(PRIMARY)
    triad.crash(SECONDARY)
    disk = triad.hosts[SECONDARY].disk
    triad.hosts[SECONDARY].disk = replace(disk, records=(), lineage=(), may_lack_records=True)
    triad.start(SECONDARY, TERTIARY)
    triad.advance_until_serving(2 * TTL_WITH_MARGIN_S + FAILOVER_S)
    new_seq = call_master(triad, replace(CHECKOUT_A, id="b")).body["seq"]
    assert isinstance(lost_seq, int)
    assert isinstance(new_seq, int)
    assert new_seq > lost_seq


# --- replicate before reply -----------------------------------------------------------------------


@pytest.mark.parametrize(
    "request_", [CHECKOUT_A, Return(ids=("unknown",))], ids=["grant", "return"]
)
def test_isolated_master_cannot_confirm_checkout_or_checkin(
    triad: InMemoryTriad, request_: Request
) -> None:
    """It is still master for a moment, but no second node can store the change."""
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, request_)
    assert triad.serving_roles() == [PRIMARY]
    triad.advance(FAILOVER_S + 0.01)
    assert triad.responses[token].status == 503
    # The next master may still receive the change from this node.
    assert triad.responses[token].body["may_have_acted"] is True


def test_grant_survives_master_crash_right_after_response(
    triad: InMemoryTriad,
) -> None:
    """It must be stored on two nodes before the response is sent."""
    token = triad.send_request(PRIMARY, CHECKOUT_A)
    triad.advance_until(lambda: token in triad.responses, step_s=0.0001)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert pool_usage(triad)["in_use"] == 1


@pytest.mark.parametrize("follower", [SECONDARY, TERTIARY])
def test_grant_survives_failover_if_one_follower_missed_it(
    triad: InMemoryTriad, follower: Role
) -> None:
    triad.crash(follower)
    call_master(triad, CHECKOUT_A)
    triad.start(follower)
    triad.advance(0.5)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.5)
    assert pool_usage(triad)["in_use"] == 1


def test_requests_depending_on_unreplicated_write_wait_for_it(triad: InMemoryTriad) -> None:
    """An isolated master gets a checkout, a renewal and a check-in, some of them twice.

    All must wait and then fail. A retry or renewal writes nothing, but would confirm a change that
    a failover can lose.
    """
    triad.isolate(PRIMARY)
    tokens = [
        triad.send_request(PRIMARY, request)
        for request in (
            CHECKOUT_A,
            CHECKOUT_A,
            Renew(ids=("a",)),
            Return(ids=("a",)),
            Return(ids=("a",)),
        )
    ]
    assert not triad.responses.keys() & set(tokens)
    triad.advance(FAILOVER_S + 0.01)
    assert {triad.responses[token].status for token in tokens} == {503}


def test_deposed_masters_unreplicated_grant_is_discarded(triad: InMemoryTriad) -> None:
    """An isolated master grants both seats to "a", but cannot replicate that.

    Its successor grants them to "b", which must keep them when the old master takes over again.
    """
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, replace(CHECKOUT_A, count=2))
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses[token].status == 503
    assert call_master(triad, replace(CHECKOUT_A, id="b", count=2)).status == 201

    triad.heal()
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    assert call_master(triad, replace(CHECKOUT_A, id="b", count=2)).status == 200
    assert pool_usage(triad)["in_use"] == 2


def test_delayed_write_from_previous_master_is_rejected(triad: InMemoryTriad) -> None:
    """The master crashes while replicating a second grant, which must not take a seat later."""
    call_master(triad, CHECKOUT_A)
    # Only the tertiary will receive the write.
    triad.cut_link(PRIMARY, SECONDARY, bidirectional=False)
    triad.message_delays = lambda: (0.6,)  # The write arrives after the next election.
    late_token = triad.send_request(PRIMARY, replace(CHECKOUT_A, id="late"))
    triad.message_delays = lambda: (0.001,)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.advance(0.5)
    assert late_token not in triad.responses
    assert pool_usage(triad)["in_use"] == 1


# --- leases ---------------------------------------------------------------------------------------


def test_lease_expires_one_ttl_plus_margin_after_last_renewal(
    triad: InMemoryTriad,
) -> None:
    """The margin allows for a slow client clock."""
    call_master(triad, CHECKOUT_A)
    keep_renewing(triad, "a", seconds=3.0)
    call_master(triad, Renew(ids=("a",)))

    # The master handled the request 5 ms ago.
    renewed_at = triad.now - 0.005
    triad.advance(TTL_WITH_MARGIN_S - 0.02)
    assert pool_usage(triad)["in_use"] == 1

    triad.advance(renewed_at + TTL_WITH_MARGIN_S + 0.01 - triad.now)
    assert pool_usage(triad)["in_use"] == 0

    results = call_master(triad, Renew(ids=("a",))).body["results"]
    assert results == {
        "a": {"type": "urn:palclient:problem:lease-unknown", "status": 404, "code": -41}
    }


def test_new_master_gives_inherited_lease_full_ttl(triad: InMemoryTriad) -> None:
    """Renewals are not replicated, so the lease may have been renewed just before the failover."""
    call_master(triad, CHECKOUT_A)
    keep_renewing(triad, "a", seconds=3.0)
    call_master(triad, Renew(ids=("a",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.advance(TTL_WITH_MARGIN_S - 0.02)
    assert pool_usage(triad)["in_use"] == 1

    triad.advance(0.05)
    assert pool_usage(triad)["in_use"] == 0


def test_expired_id_can_be_reused_and_gets_new_fencing_token(
    triad: InMemoryTriad,
) -> None:
    call_master(triad, CHECKOUT_A)
    triad.advance(TTL_WITH_MARGIN_S + 0.1)
    response = call_master(triad, CHECKOUT_A)
    assert response.status == 201
    assert response.body["seq"] == 2


# --- check-ins ------------------------------------------------------------------------------------


def test_checkin_frees_seat_and_retires_id_across_failover(triad: InMemoryTriad) -> None:
    call_master(triad, CHECKOUT_A)
    assert call_master(triad, Return(ids=("a",))).body["results"] == {"a": True}
    assert pool_usage(triad)["in_use"] == 0
    assert problem_name(call_master(triad, CHECKOUT_A)) == "id-returned"

    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert problem_name(call_master(triad, CHECKOUT_A)) == "id-returned"


def test_checkout_arriving_after_its_checkin_is_rejected(triad: InMemoryTriad) -> None:
    assert call_master(triad, Return(ids=("a",), single=True)).body["returned"] is False
    assert problem_name(call_master(triad, CHECKOUT_A)) == "id-returned"


def test_checkin_is_idempotent_and_reports_which_ids_were_held(triad: InMemoryTriad) -> None:
    call_master(triad, CHECKOUT_A)
    assert call_master(triad, Return(ids=("a", "a", "b"))).body["results"] == {
        "a": True,
        "b": False,
    }
    assert call_master(triad, Return(ids=("a",))).body["results"] == {"a": False}


@pytest.mark.long
def test_checked_in_id_can_be_reused_after_tombstone_expires(triad: InMemoryTriad) -> None:
    call_master(triad, Return(ids=("a",)))
    triad.advance(MIN_TOMBSTONE_LIFETIME_S)
    assert problem_name(call_master(triad, CHECKOUT_A)) == "id-returned"
    triad.advance(2.0)
    assert call_master(triad, CHECKOUT_A).status == 201


@pytest.mark.long
def test_tombstones_expire_without_timer_ticks(
    triad: InMemoryTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A checked-in ID is rejected until its tombstone expires, even on a busy node.

    Such a node may get no timer tick for minutes, so requests must also trigger the expiry.
    """
    # Replace every tick with a status request.
    handle = triad._handle
    request = ClientCall(token=-1, request=Status())
    monkeypatch.setattr(
        triad,
        "_handle",
        lambda role, event: handle(role, request if isinstance(event, Tick) else event),
    )
    call_master(triad, Return(ids=("a",)))
    triad.advance(MIN_TOMBSTONE_LIFETIME_S + 2.0)
    assert call_master(triad, CHECKOUT_A).status == 201


# --- queueing -------------------------------------------------------------------------------------


def fill_pool_and_queue_two(triad: InMemoryTriad) -> tuple[Checkout, Checkout]:
    """Grant both seats to "a", then queue and return checkouts "b" (one seat) and "c" (two)."""
    call_master(triad, replace(CHECKOUT_A, count=2))
    first = replace(CHECKOUT_A, id="b", queue=True)
    second = replace(CHECKOUT_A, id="c", count=2, queue=True)
    assert [call_master(triad, request).body["position"] for request in (first, second)] == [1, 2]
    return first, second


def fail_over(triad: InMemoryTriad) -> None:
    """Kill the primary, and wait until the secondary serves."""
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(2.0) is SECONDARY


def test_queue_position_survives_failover(triad: InMemoryTriad) -> None:
    """The order holds even if the second client is the first to poll the new master."""
    first, second = fill_pool_and_queue_two(triad)
    fail_over(triad)
    response = call_master(triad, second)
    assert response.status == 202
    assert response.body["position"] == 2
    assert response.body["of"] == 2
    # The new master also knows the queued seat count, and rejects a poll that changes it.
    assert problem_name(call_master(triad, replace(second, count=1))) == "other-request"

    # "a" frees both seats. They go to the first in the queue, "b", before anyone else.
    call_master(triad, Return(ids=("a",)))
    assert call_master(triad, second).status == 202
    assert problem_name(call_master(triad, replace(CHECKOUT_A, id="d"))) == "seats-taken"
    assert call_master(triad, first).status == 201

    call_master(triad, Return(ids=("b",)))
    assert call_master(triad, second).status == 201
    assert pool_usage(triad)["queued"] == 0


def test_seat_of_feature_with_space_in_name_survives_failover() -> None:
    """The pool names of queue records also contain spaces, and the two must not be confused."""
    triad = InMemoryTriad(features={"RISK 80": 2})
    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(0.5)
    checkout = replace(CHECKOUT_A, feature="RISK 80")
    call_master(triad, checkout)
    fail_over(triad)
    assert call_master(triad, checkout).status == 200


def test_queue_entry_is_not_confirmed_until_replicated(triad: InMemoryTriad) -> None:
    call_master(triad, replace(CHECKOUT_A, count=2))
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, replace(CHECKOUT_A, id="b", queue=True))
    triad.advance(0.1)
    assert token not in triad.responses


@pytest.mark.parametrize("how_abandoned", ["returned", "silent"])
def test_abandoned_queue_entry_is_not_restored_by_failover(
    triad: InMemoryTriad, how_abandoned: str
) -> None:
    """The first client either cancels its checkout ("returned") or stops polling ("silent")."""
    first, second = fill_pool_and_queue_two(triad)
    if how_abandoned == "returned":
        call_master(triad, Return(ids=("b",)))
    else:
        max_wait_s = 3 * queue_poll_interval_s(TTL_S) + FAILOVER_S
        for _ in range(20):
            call_master(triad, second)
            call_master(triad, Renew(ids=("a",)))
            triad.advance(1.1 * max_wait_s / 20)
    fail_over(triad)
    assert pool_usage(triad)["queued"] == 1
    assert call_master(triad, second).body["position"] == 1

    debug_lines = [text for _, _, text in triad.debug_lines]
    reason = "GIVEN UP" if how_abandoned == "returned" else "SILENT"
    assert f'DEQUEUED: "RISK" ann@pc7  ({reason})' in debug_lines

    # A canceled ID is rejected, whereas a client that went silent rejoins at the end.
    if how_abandoned == "returned":
        assert call_master(triad, first).body.get("position") is None
        assert problem_name(call_master(triad, first)) == "id-returned"
    else:
        assert call_master(triad, first).body["position"] == 2
        assert call_master(triad, first).status == 202


def test_inherited_queue_entries_expire_without_polling(
    triad: InMemoryTriad,
) -> None:
    """The new master tolerates three missed polls and one failover time."""
    fill_pool_and_queue_two(triad)
    fail_over(triad)
    assert pool_usage(triad)["queued"] == 2
    triad.advance(3 * queue_poll_interval_s(TTL_S) + FAILOVER_S + 0.01)
    assert pool_usage(triad)["queued"] == 0


def test_queued_checkout_holds_no_seat_and_cannot_be_renewed(triad: InMemoryTriad) -> None:
    fill_pool_and_queue_two(triad)
    pool = pool_usage(triad)
    holders = [holder["id"] for holder in pool["holders"]]  # type: ignore[attr-defined]
    assert pool["in_use"] == 2
    assert pool["queued"] == 2
    assert holders == ["a"]

    # "b" is queued, so its lease is unknown (-41).
    assert call_master(triad, Renew(ids=("b",))).body["results"]["b"]["code"] == -41  # type: ignore[index]


def test_freed_seats_go_to_queued_checkouts_in_arrival_order(
    triad: InMemoryTriad,
) -> None:
    """Checkout "a" holds both seats. "b" queues for one seat, and then "c" for two."""
    call_master(triad, replace(CHECKOUT_A, count=2))
    queued = call_master(triad, replace(CHECKOUT_A, id="b", queue=True))
    assert queued.status == 202
    assert queued.body["position"] == 1
    assert queued.body["of"] == 1
    assert queued.body["poll_s"] == queue_poll_interval_s(TTL_S)
    assert (
        call_master(triad, replace(CHECKOUT_A, id="c", count=2, queue=True)).body["position"] == 2
    )

    # Once the seats are free, neither the newcomer "d" nor "c" can overtake "b".
    call_master(triad, Return(ids=("a",)))
    assert problem_name(call_master(triad, replace(CHECKOUT_A, id="d", count=1))) == "seats-taken"
    assert call_master(triad, replace(CHECKOUT_A, id="c", count=2, queue=True)).status == 202
    assert call_master(triad, replace(CHECKOUT_A, id="b", queue=True)).status == 201
    assert pool_usage(triad)["queued"] == 1


def test_queue_entry_is_removed_by_checkin_or_missed_polls(
    triad: InMemoryTriad,
) -> None:
    # Take both seats, so that "b" and "c" are queued.
    call_master(triad, replace(CHECKOUT_A, count=2))
    for lease_id in ("b", "c"):
        call_master(triad, replace(CHECKOUT_A, id=lease_id, queue=True))

    call_master(triad, Return(ids=("b",)))
    assert pool_usage(triad)["queued"] == 1

    # "c" misses three polls, plus the time allowed for a failover.
    triad.advance(3 * queue_poll_interval_s(TTL_S) + FAILOVER_S + HEARTBEAT_S)
    assert pool_usage(triad)["queued"] == 0


def test_different_checkout_with_id_of_queued_one_is_rejected(triad: InMemoryTriad) -> None:
    call_master(triad, replace(CHECKOUT_A, count=2))
    call_master(triad, replace(CHECKOUT_A, id="b", queue=True))
    assert (
        problem_name(call_master(triad, replace(CHECKOUT_A, id="b", count=2, queue=True)))
        == "other-request"
    )


# --- unreplicated grants --------------------------------------------------------------------------


def test_new_master_starts_with_empty_table_in_flexnet_mode() -> None:
    """In this mode nothing is replicated, so a new master knows no earlier grants or check-ins."""
    triad = InMemoryTriad(features={"RISK": 1})
    for host in triad.hosts.values():
        host.config = replace(host.config, grants="flexnet")

    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(0.5)
    first = call_master(triad, CHECKOUT_A)
    assert first.status == 201

    # Check in the ID "gone", which this master would reject from now on, and fail over.
    call_master(triad, Return(ids=("gone",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(TTL_S)
    assert triad.now < 0.5 + TTL_S  # The first lease has not expired yet.

    renewed = call_master(triad, Renew(ids=("a",)))
    assert renewed.body["results"] == {
        "a": {"type": "urn:palclient:problem:lease-unknown", "status": 404, "code": -41}
    }

    # The only seat is granted again, with a higher fencing token, so "a" cannot reclaim it.
    second = call_master(triad, replace(CHECKOUT_A, id="b"))
    assert second.status == 201
    assert second.body["seq"] == first_fencing_token(2) + 1
    assert (
        problem_name(call_master(triad, replace(CHECKOUT_A, reclaim={"seq": 1}))) == "seats-taken"
    )

    call_master(triad, Return(ids=("b",)))
    # The new master accepts "gone", because it never saw that check-in.
    assert call_master(triad, replace(CHECKOUT_A, id="gone")).status == 201

    # An orderly handover also loses the seats.
    triad.start(PRIMARY)
    triad.advance(1.0)
    assert triad.master() is PRIMARY
    assert call_master(triad, replace(CHECKOUT_A, id="c")).status == 201
