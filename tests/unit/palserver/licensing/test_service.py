"""The license service: checkouts, renewals, returns, queue, usage (G2 to G4, G6, E3, E4)."""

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
    clamp_ttl_s,
    min_ttl_for_failover_s,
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
    SimulatedFakeTriad,
)

A = Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER, nonce="n1")
HELD_S = TTL_S * (1 + CLOCK_DRIFT_MARGIN)


@pytest.fixture
def triad() -> SimulatedFakeTriad:
    """A triad with a pool of two seats and the primary as master."""
    made = SimulatedFakeTriad()
    made.start(*Role)
    made.advance_until_serving(0.1)
    made.advance(0.5)
    return made


def do(triad: SimulatedFakeTriad, request: Request) -> Answer:
    """Send a request to the master, and wait until a second node has acknowledged."""
    master = triad.master()
    assert master is not None
    token = triad.send_request(master, request)
    triad.advance(0.005)
    return triad.responses[token]


def name(answer: Answer) -> str:
    """Return the name of a problem, or the status of a success."""
    return str(answer.body.get("type", answer.status)).rpartition(":")[2]


def usage(triad: SimulatedFakeTriad) -> dict[str, object]:
    """Return the usage of the only pool."""
    features = do(triad, Usage()).body["features"]
    assert isinstance(features, list)
    entry: dict[str, object] = features[0]
    return entry


def keep(triad: SimulatedFakeTriad, identity: str, seconds: float) -> None:
    """Let time pass while a client renews its lease."""
    end = triad.now + seconds
    while triad.now < end:
        do(triad, Renew(ids=(identity,)))
        triad.advance(TTL_S / 4)


# --- the logs -------------------------------------------------------------------------------------


def report(triad: SimulatedFakeTriad) -> list[tuple[object, ...]]:
    """Return node, term, event and id of all lines of all report logs, in order."""
    return [
        (line["node"], line["term"], line["event"], line.get("id"))
        for _, _, line in triad.report_lines
    ]


def test_the_report_log_has_the_events_of_the_debug_log(triad: SimulatedFakeTriad) -> None:
    """T6, T14: the same events in the same order, with all known details."""
    do(triad, A)
    do(triad, replace(A, id="b"))
    do(triad, replace(A, id="c"))
    do(triad, replace(A, id="d", queue=True))
    do(triad, Return(ids=("a",)))
    do(triad, replace(A, id="d", queue=True))
    triad.advance(2 * HELD_S)
    words = ["OUT", "OUT", "DENIED", "QUEUED", "IN", "DEQUEUED", "OUT", "IN", "IN"]
    events = [line for _, _, line in triad.report_lines if line["event"] != "CONNECTED"]
    texts = [text for _, _, text in triad.debug_lines]
    assert [line["event"] for line in events] == words
    assert [text.partition(":")[0] for text in texts if ': "RISK" ann@pc7' in text] == words
    out, denied, expired = events[0], events[2], events[-1]
    assert out == {
        "node": "27000@lic1",
        "role": "primary",
        "term": 1,
        "event": "OUT",
        "id": "a",
        "feature": "RISK",
        "version": "0",
        "count": 1,
    } | {
        "holder": HOLDER,
        "seq": 1,
    }
    assert denied["type"] == "urn:palclient:problem:seats-taken"
    assert denied["code"] == -4
    assert denied["reason"] == "All seats are taken"
    assert expired["reason"] == "EXPIRED"
    assert 'IN: "RISK" ann@pc7  (EXPIRED)' in texts
    assert 'DENIED: "RISK" ann@pc7  (All seats are taken. (-4,0))' in texts


def test_the_new_masters_report_goes_on_after_a_failover(triad: SimulatedFakeTriad) -> None:
    """T6: each master writes its own log, starting with its term."""
    do(triad, A)
    triad.crash(PRIMARY)
    triad.advance_until_serving(2.0)
    do(triad, Return(ids=("a",)))
    second = ("27001@lic2", 2)
    assert report(triad) == [
        ("27000@lic1", 1, "CONNECTED", None),
        ("27000@lic1", 1, "OUT", "a"),
        (*second, "CONNECTED", None),
        (*second, "IN", "a"),
    ]


def test_what_was_granted_to_a_client_that_hung_up_is_in_the_logs(
    triad: SimulatedFakeTriad,
) -> None:
    """T14: the seat stays taken until it expires, even if the client has disconnected."""
    token = triad.send_request(PRIMARY, A)
    triad.disconnect_client(PRIMARY, token)
    triad.advance(0.005)
    assert token not in triad.responses
    assert report(triad)[1:] == [("27000@lic1", 1, "OUT", "a")]


# --- checkouts ------------------------------------------------------------------------------------


def test_a_grant_has_all_members_of_the_protocol(triad: SimulatedFakeTriad) -> None:
    """Protocol: 201."""
    answer = do(triad, A)
    assert answer.status == 201
    assert answer.body == {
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
        "granted_at": answer.body["granted_at"],
        "nonce": "n1",
        "waited_s": 0.0,
        "borrow_limit_s": 7 * 24 * 3600.0,
    }


def test_a_repeated_checkout_takes_one_seat_and_renews_it(triad: SimulatedFakeTriad) -> None:
    """G3: 200 and the same seq, also after a failover."""
    do(triad, A)
    again = do(triad, A)
    assert again.status == 200
    assert again.body["seq"] == 1
    assert again.body["ttl_s"] == TTL_S
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    after = do(triad, A)
    assert after.status == 200
    assert after.body["seq"] == 1
    assert after.body["role"] == "secondary"
    assert usage(triad)["in_use"] == 1


@pytest.mark.parametrize(
    "other",
    [
        replace(A, count=2),
        replace(A, version="1"),
        replace(A, holder={"user": "bob", "host": "pc7"}),
        replace(A, feature="OTHER"),
    ],
)
def test_another_request_with_an_active_id_is_refused(
    triad: SimulatedFakeTriad, other: Checkout
) -> None:
    """Protocol, Identity: 422."""
    do(triad, A)
    assert name(do(triad, other)) == "other-request"


def test_a_full_pool_refuses_with_its_numbers(triad: SimulatedFakeTriad) -> None:
    """G6, E8: a pool of two cannot hold three."""
    do(triad, replace(A, count=2))
    answer = do(triad, replace(A, id="b"))
    assert answer.status == 409
    assert answer.body["code"] == -4
    assert answer.body["in_use"] == 2
    assert answer.body["total"] == 2


@pytest.mark.parametrize(
    "request_, problem",
    [
        (replace(A, feature="NONE"), "feature-unknown"),
        (replace(A, count=3), "too-many-asked"),
        (replace(A, count=0), "bad-request"),
        (Renew(ids=tuple(str(number) for number in range(1001))), "bad-request"),
        (Return(ids=tuple(str(number) for number in range(1001))), "bad-request"),
    ],
)
def test_requests_that_can_never_be_granted_have_their_own_codes(
    triad: SimulatedFakeTriad, request_: Request, problem: str
) -> None:
    """Protocol, Problems."""
    assert name(do(triad, request_)) == problem


def test_seq_never_decreases_in_a_failover(triad: SimulatedFakeTriad) -> None:
    """Protocol, Identity: the fencing token of a seat changes only with a new grant."""
    do(triad, A)
    do(triad, Return(ids=("a",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert do(triad, replace(A, id="b")).body["seq"] == first_fencing_token(2) + 1


def test_a_number_that_was_lost_with_its_grant_is_not_given_again(
    triad: SimulatedFakeTriad,
) -> None:
    """E2: one node ends with the newest grant, another loses it, and the third never had it."""
    triad.crash(TERTIARY)
    first = do(triad, A).body["seq"]
    triad.crash(PRIMARY)
    triad.crash(SECONDARY)
    disk = triad.hosts[SECONDARY].disk
    triad.hosts[SECONDARY].disk = replace(disk, records=(), lineage=(), may_lack_records=True)
    triad.start(SECONDARY, TERTIARY)
    triad.advance_until_serving(2 * HELD_S + FAILOVER_S)
    second = do(triad, replace(A, id="b")).body["seq"]
    assert isinstance(first, int)
    assert isinstance(second, int)
    assert second > first


# --- replicate before reply -----------------------------------------------------------------------


@pytest.mark.parametrize("request_", [A, Return(ids=("unknown",))], ids=["grant", "return"])
def test_without_a_second_node_nothing_is_granted_or_returned(
    triad: SimulatedFakeTriad, request_: Request
) -> None:
    """E4, G4: a master that was just disconnected still has its lease, but cannot grant."""
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, request_)
    assert triad.serving_roles() == [PRIMARY]
    triad.advance(FAILOVER_S + 0.01)
    assert triad.responses[token].status == 503
    assert (
        triad.responses[token].body["may_have_acted"] is True
    )  # the next master may get it from this node


def test_a_grant_survives_the_loss_of_its_master_at_the_moment_of_the_answer(
    triad: SimulatedFakeTriad,
) -> None:
    """G2: it is stored on two nodes before the reply is sent."""
    token = triad.send_request(PRIMARY, A)
    triad.advance_until(lambda: token in triad.responses, step_s=0.0001)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert usage(triad)["in_use"] == 1


@pytest.mark.parametrize("gone", [SECONDARY, TERTIARY])
def test_a_grant_that_one_of_the_two_followers_missed_survives_as_well(
    triad: SimulatedFakeTriad, gone: Role
) -> None:
    """G2, E2: the follower gets it from the other one, or from the master when that returns."""
    triad.crash(gone)
    do(triad, A)
    triad.start(gone)
    triad.advance(0.5)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.5)
    assert usage(triad)["in_use"] == 1


def test_a_repeated_checkout_waits_for_the_same_acknowledgement(triad: SimulatedFakeTriad) -> None:
    """E4: "held already" is as binding as "granted"."""
    triad.isolate(PRIMARY)
    tokens = [
        triad.send_request(PRIMARY, request)
        for request in (A, A, Renew(ids=("a",)), Return(ids=("a",)), Return(ids=("a",)))
    ]
    assert not triad.responses.keys() & set(tokens)
    triad.advance(FAILOVER_S + 0.01)
    assert {triad.responses[token].status for token in tokens} == {503}


def test_an_acknowledgement_of_an_old_term_confirms_nothing(triad: SimulatedFakeTriad) -> None:
    """G4: the deposed master refuses the request, and the new master has the seat free."""
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, replace(A, count=2))
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses[token].status == 503
    assert do(triad, replace(A, id="b", count=2)).status == 201
    triad.heal()
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    assert do(triad, replace(A, id="b", count=2)).status == 200
    assert usage(triad)["in_use"] == 2


def test_a_late_append_of_an_older_master_is_refused(triad: SimulatedFakeTriad) -> None:
    """E1: after its vote, a node refuses lower terms."""
    do(triad, A)
    triad.cut_link(PRIMARY, SECONDARY, bidirectional=False)
    triad.message_delays = lambda: (0.6,)  # the primary sends this after the end of its term
    late = triad.send_request(PRIMARY, replace(A, id="late"))
    triad.message_delays = lambda: (0.001,)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.advance(0.5)
    assert late not in triad.responses
    assert usage(triad)["in_use"] == 1


# --- leases ---------------------------------------------------------------------------------------


def test_a_seat_is_freed_a_ttl_and_the_clock_margin_after_its_last_renewal(
    triad: SimulatedFakeTriad,
) -> None:
    """G1: not earlier, because the client's clock may be slow, and not much later."""
    do(triad, A)
    keep(triad, "a", 3.0)
    do(triad, Renew(ids=("a",)))
    renewed_at = triad.now - 0.005
    triad.advance(HELD_S - 0.02)
    assert usage(triad)["in_use"] == 1
    triad.advance(renewed_at + HELD_S + 0.01 - triad.now)
    assert usage(triad)["in_use"] == 0
    results = do(triad, Renew(ids=("a",))).body["results"]
    assert results == {
        "a": {"type": "urn:palclient:problem:lease-unknown", "status": 404, "code": -41}
    }


def test_a_new_master_gives_every_held_seat_a_full_ttl(triad: SimulatedFakeTriad) -> None:
    """E3: renewals are not replicated, so the old master may have renewed the lease just before."""
    do(triad, A)
    keep(triad, "a", 3.0)
    do(triad, Renew(ids=("a",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.advance(HELD_S - 0.02)
    assert usage(triad)["in_use"] == 1
    triad.advance(0.05)
    assert usage(triad)["in_use"] == 0


def test_a_lease_that_ran_out_can_be_taken_again_under_its_id_with_a_new_seq(
    triad: SimulatedFakeTriad,
) -> None:
    """Protocol, Identity: an expired id can be used again."""
    do(triad, A)
    triad.advance(HELD_S + 0.1)
    again = do(triad, A)
    assert again.status == 201
    assert again.body["seq"] == 2


@pytest.mark.parametrize("asked_s, given_s", [(150.0, 150.0), (1.0, 133.13), (999.0, 180.0)])
def test_the_ttl_is_what_was_asked_for_as_far_as_it_outlives_a_failover(
    asked_s: float, given_s: float
) -> None:
    """The server's own ttl is the maximum (E2)."""
    assert clamp_ttl_s(asked_s, ttl_s=180.0, failover_s=79.0) == pytest.approx(given_s, abs=0.01)


@pytest.mark.parametrize("failover_s", [0.1, 0.395, 4.0, 10.0, 31.0, 79.0, 400.0])
def test_the_smallest_ttl_just_fits_and_a_smaller_one_does_not(failover_s: float) -> None:

    def spare_s(ttl_s: float) -> float:
        attempt_s, probe_s, spread_s = min(5, ttl_s / 12), min(0.5, ttl_s / 24), min(1, ttl_s / 12)
        return 0.646 * ttl_s - (failover_s + attempt_s + 2 * probe_s + spread_s)

    smallest = min_ttl_for_failover_s(failover_s)
    assert spare_s(smallest) == pytest.approx(0, abs=1e-9)
    assert spare_s(smallest * 0.99) < 0 < spare_s(smallest * 1.01)


# --- returns --------------------------------------------------------------------------------------


def test_a_returned_seat_is_free_and_its_id_is_dead(triad: SimulatedFakeTriad) -> None:
    """Protocol, Identity: 410, also at the next master."""
    do(triad, A)
    assert do(triad, Return(ids=("a",))).body["results"] == {"a": True}
    assert usage(triad)["in_use"] == 0
    assert name(do(triad, A)) == "id-returned"
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert name(do(triad, A)) == "id-returned"


def test_an_id_that_was_never_seen_is_dead_after_its_return(triad: SimulatedFakeTriad) -> None:
    """Protocol, Identity: the first attempt may arrive late."""
    assert do(triad, Return(ids=("a",), single=True)).body["returned"] is False
    assert name(do(triad, A)) == "id-returned"


def test_a_repeated_return_is_accepted(triad: SimulatedFakeTriad) -> None:
    """Protocol: returned ids are accepted. The reply says for each id whether it was held."""
    do(triad, A)
    assert do(triad, Return(ids=("a", "a", "b"))).body["results"] == {"a": True, "b": False}
    assert do(triad, Return(ids=("a",))).body["results"] == {"a": False}


def test_a_dead_id_is_forgotten_after_a_minute(triad: SimulatedFakeTriad) -> None:
    """Protocol, Identity: dead for max(ttl, 60 s)."""
    do(triad, Return(ids=("a",)))
    triad.advance(MIN_TOMBSTONE_LIFETIME_S)
    assert name(do(triad, A)) == "id-returned"
    triad.advance(2.0)
    assert do(triad, A).status == 201


def test_a_busy_node_forgets_dead_ids_too(
    triad: SimulatedFakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Under constant load there may be no tick for minutes, so requests remove them, too."""
    handle = triad._handle
    request = ClientCall(token=-1, request=Status())
    monkeypatch.setattr(
        triad,
        "_handle",
        lambda role, event: handle(role, request if isinstance(event, Tick) else event),
    )
    do(triad, Return(ids=("a",)))
    triad.advance(MIN_TOMBSTONE_LIFETIME_S + 2.0)
    assert do(triad, A).status == 201


# --- the line -------------------------------------------------------------------------------------


def full_with_a_line(triad: SimulatedFakeTriad) -> tuple[Checkout, Checkout]:
    """Fill the pool, and queue two clients. The second one waits for two seats."""
    do(triad, replace(A, count=2))
    first, second = replace(A, id="b", queue=True), replace(A, id="c", count=2, queue=True)
    assert [do(triad, each).body["position"] for each in (first, second)] == [1, 2]
    return first, second


def fail_over(triad: SimulatedFakeTriad) -> None:
    """Kill the primary, and wait until the secondary serves."""
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(2.0) is SECONDARY


def test_a_place_in_the_queue_survives_a_failover(triad: SimulatedFakeTriad) -> None:
    """E4: a checkout keeps its position, in whatever order clients ask the new master."""
    first, second = full_with_a_line(triad)
    fail_over(triad)
    answer = do(triad, second)
    assert answer.status == 202
    assert answer.body["position"] == 2
    assert answer.body["of"] == 2
    assert name(do(triad, replace(second, count=1))) == "other-request"
    do(triad, Return(ids=("a",)))
    assert do(triad, second).status == 202
    assert name(do(triad, replace(A, id="d"))) == "seats-taken"
    assert do(triad, first).status == 201
    do(triad, Return(ids=("b",)))
    assert do(triad, second).status == 201
    assert usage(triad)["queued"] == 0


def test_a_seat_of_a_feature_with_a_blank_is_no_place_in_a_queue() -> None:
    """G2: the new master reads its table, whatever the features are called."""
    triad = SimulatedFakeTriad(features={"RISK 80": 2})
    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(0.5)
    seat = replace(A, feature="RISK 80")
    do(triad, seat)
    fail_over(triad)
    assert do(triad, seat).status == 200


def test_a_place_is_on_two_nodes_before_the_reply(triad: SimulatedFakeTriad) -> None:
    """E4: without a second node, no client is queued."""
    do(triad, replace(A, count=2))
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, replace(A, id="b", queue=True))
    triad.advance(0.1)
    assert token not in triad.responses


@pytest.mark.parametrize("given_up", ["returned", "silent"])
def test_a_place_that_was_given_up_stays_so_after_a_failover(
    triad: SimulatedFakeTriad, given_up: str
) -> None:
    """The client returned the checkout, or stopped polling."""
    first, second = full_with_a_line(triad)
    if given_up == "returned":
        do(triad, Return(ids=("b",)))
    else:
        max_wait_s = 3 * queue_poll_interval_s(TTL_S) + FAILOVER_S
        for _ in range(20):
            do(triad, second)
            do(triad, Renew(ids=("a",)))
            triad.advance(1.1 * max_wait_s / 20)
    fail_over(triad)
    assert usage(triad)["queued"] == 1
    assert do(triad, second).body["position"] == 1
    texts = [text for _, _, text in triad.debug_lines]
    reason = "GIVEN UP" if given_up == "returned" else "SILENT"
    assert f'DEQUEUED: "RISK" ann@pc7  ({reason})' in texts
    assert (do(triad, first).body.get("position"), name(do(triad, first))) == (
        (None, "id-returned") if given_up == "returned" else (2, "202")
    )


def test_a_client_that_stopped_polling_leaves_the_queue_of_the_new_master(
    triad: SimulatedFakeTriad,
) -> None:
    """E3: a place gets its full time at the new master, like a seat, and no more."""
    full_with_a_line(triad)
    fail_over(triad)
    assert usage(triad)["queued"] == 2
    triad.advance(3 * queue_poll_interval_s(TTL_S) + FAILOVER_S + 0.01)
    assert usage(triad)["queued"] == 0


def test_queued_checkouts_hold_no_seat(triad: SimulatedFakeTriad) -> None:
    """Protocol, usage: a queued checkout takes no seat and is not listed as a holder."""
    full_with_a_line(triad)
    reported = usage(triad)
    holders = [each["id"] for each in reported["holders"]]  # type: ignore[attr-defined]
    assert reported["in_use"] == 2
    assert reported["queued"] == 2
    assert holders == ["a"]
    assert do(triad, Renew(ids=("b",))).body["results"]["b"]["code"] == -41  # type: ignore[index]


def test_a_queued_checkout_gets_the_seat_before_a_later_one(
    triad: SimulatedFakeTriad,
) -> None:
    """Protocol: 202. First come, first served."""
    do(triad, replace(A, count=2))
    queued = do(triad, replace(A, id="b", queue=True))
    assert queued.status == 202
    assert queued.body["position"] == 1
    assert queued.body["of"] == 1
    assert queued.body["poll_s"] == queue_poll_interval_s(TTL_S)
    assert do(triad, replace(A, id="c", count=2, queue=True)).body["position"] == 2
    do(triad, Return(ids=("a",)))
    assert name(do(triad, replace(A, id="d", count=1))) == "seats-taken"
    assert do(triad, replace(A, id="c", count=2, queue=True)).status == 202
    assert do(triad, replace(A, id="b", queue=True)).status == 201
    assert usage(triad)["queued"] == 1


def test_a_place_in_the_queue_ends_without_polling_or_by_a_return(
    triad: SimulatedFakeTriad,
) -> None:
    """Protocol: the place is given up when the client stops polling."""
    do(triad, replace(A, count=2))
    for identity in ("b", "c"):
        do(triad, replace(A, id=identity, queue=True))
    do(triad, Return(ids=("b",)))
    assert usage(triad)["queued"] == 1
    triad.advance(3 * queue_poll_interval_s(TTL_S) + FAILOVER_S + HEARTBEAT_S)
    assert usage(triad)["queued"] == 0


def test_another_request_under_a_queued_id_is_refused(triad: SimulatedFakeTriad) -> None:
    """Protocol, Identity: 422."""
    do(triad, replace(A, count=2))
    do(triad, replace(A, id="b", queue=True))
    assert name(do(triad, replace(A, id="b", count=2, queue=True))) == "other-request"


# --- FLEXnet's own way ----------------------------------------------------------------------------


def test_with_flexnet_grants_a_new_master_starts_empty() -> None:
    """G5, E9: a seat is granted twice while its first holder may use it; seq never decreases."""
    triad = SimulatedFakeTriad(features={"RISK": 1})
    for host in triad.hosts.values():
        host.config = replace(host.config, grants="flexnet")
    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(0.5)
    first = do(triad, A)
    assert first.status == 201
    do(triad, Return(ids=("gone",)))
    triad.crash(PRIMARY)
    triad.advance_until_serving(TTL_S)
    assert triad.now < 0.5 + TTL_S  # the first holder's lease has not expired
    renewed = do(triad, Renew(ids=("a",)))
    assert renewed.body["results"] == {
        "a": {"type": "urn:palclient:problem:lease-unknown", "status": 404, "code": -41}
    }
    second = do(triad, replace(A, id="b"))
    assert second.status == 201
    assert second.body["seq"] == first_fencing_token(2) + 1
    assert name(do(triad, replace(A, reclaim={"seq": 1}))) == "seats-taken"
    do(triad, Return(ids=("b",)))
    assert do(triad, replace(A, id="gone")).status == 201  # the return is forgotten, too
    triad.start(PRIMARY)
    triad.advance(1.0)
    assert triad.master() is PRIMARY
    assert (
        do(triad, replace(A, id="c")).status == 201
    )  # handed over in good order, and still forgotten
