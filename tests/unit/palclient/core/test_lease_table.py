"""Many leases under the four flows of ``core/renewal.py``, on the virtual clock."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from palclient.core.flow import PendingRequest
from palclient.core.lease_states import LeasePhase
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import MAX_IDS
from palclient.events import Lost, Reacquired, Recovered, Suspect
from palclient.models import LeaseState
from tests.support.simulated.renewal import CREATED_RENEWERS, SimulatedRenewer
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    CLUSTER_ID,
    NodeBehavior,
    down,
    electing,
    frozen,
    grant_body,
    lease_ids_of,
    master,
    master_dropping_batches_over,
    overloaded,
    problem_body,
    request_kind,
    respond_with_success,
    standby,
)

# At one address in one second: four flows share it, and the shortest lease here lives 6 s (probes
# of 0.25 s).
STORM = 30


@pytest.fixture(autouse=True)
def _no_storm() -> Iterator[None]:
    CREATED_RENEWERS.clear()
    yield
    for one in CREATED_RENEWERS:
        assert one.triad.peak_request_rate() <= STORM, "\n".join(one.triad.trace[-60:])


def answers(**by_kind: Any) -> NodeBehavior:
    """A master of term 7 that serves all requests, but answers these kinds as given."""
    usual = master(7)
    assert usual.serve is not None
    serve = usual.serve

    def special(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
        body = by_kind.get(request_kind(call))
        if body is None:
            return serve(part, call, now)
        body = body(call) if callable(body) else body
        return ScriptedResponse(status=body.get("status", 200), body=body)

    return replace(usual, serve=special)


def unknown(call: PendingRequest) -> dict[str, Any]:
    """The master knows none of these leases."""
    return {
        "results": {lease_id: problem_body("lease-unknown") for lease_id in lease_ids_of(call)},
        "waited_s": 0.0,
    }


def far_master(rtt_s: float, *, ttl_s: float) -> NodeBehavior:
    """A master on a slow network: one round trip to connect, one for the answer.

    A call that timed out has closed its connection.
    """
    is_connected = True

    def serve(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
        nonlocal is_connected
        took_s = rtt_s if is_connected else 2 * rtt_s
        is_in_time = is_connected or now + rtt_s <= call.connect_deadline
        is_connected = is_in_time and now + took_s <= call.response_deadline
        return replace(respond_with_success(part, call, now), after_s=took_s if is_in_time else 1e6)

    return master(7, serve, ttl_s=ttl_s)


# --- renewing -------------------------------------------------------------------------------------


@pytest.mark.parametrize("random, expected", [(0.0, 54.0), (0.5, 57.0), (1.0, 60.0)])
def test_a_renewal_is_sent_after_90_to_100_percent_of_a_third_of_the_ttl(
    random: float, expected: float
) -> None:
    """Measured from when the last confirmed request was sent."""
    renewer = SimulatedRenewer(random=random)
    renewer.add_leases("a")
    renewer.advance_to(400)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]
    assert times[0] == expected
    assert {round(later - earlier, 4) for earlier, later in pairwise(times)} == {expected}
    assert renewer.events == []


def test_a_renewal_includes_all_leases_that_are_nearly_due() -> None:
    """One request for many leases, but none before 90 % of a third of its ttl."""
    renewer = SimulatedRenewer(random=1.0)
    renewer.add_leases("a")
    renewer.advance_to(5.0)
    renewer.add_leases("b")
    renewer.advance_to(10.0)
    renewer.add_leases("c")
    renewer.advance_to(69.0)
    assert [(at, lease_ids_of(call)) for at, call in renewer.requests_of_kind("renewals")] == [
        (60.0, ("a", "b"))
    ]
    renewer.advance_to(70.0)
    assert renewer.requests_of_kind("renewals")[1][1].request.body == b'{"ids":["c"]}'


def test_leases_that_were_checked_out_in_sequence_share_requests() -> None:
    """A random draw for each lease would split every batch."""
    renewer, random = SimulatedRenewer(), Random(4)
    renewer.leases.random = random.random
    for number in range(1000):
        renewer.add_leases(f"lease-{number}")
        renewer.advance_to(number / 100)
    renewer.advance_to(500.0)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]
    assert (
        sum(at < 70 for at in times) <= 30
    )  # ten seconds of leases, and up to six that one request may wait for more
    assert sum(at >= 70 for at in times) <= 8 * 10
    assert renewer.events == []


def test_ten_thousand_leases_take_ten_requests() -> None:
    """Protocol: at most 1,000 ids in one request."""
    renewer = SimulatedRenewer()
    renewer.add_leases(*(f"lease-{number}" for number in range(2500)))
    renewer.advance_to(56.0)
    assert [len(lease_ids_of(call)) for _, call in renewer.requests_of_kind("renewals")] == [
        MAX_IDS,
        MAX_IDS,
        500,
    ]
    renewer.advance_to(107.0)
    assert len(renewer.requests_of_kind("renewals")) == 3


def test_a_shorter_lease_is_renewed_earlier() -> None:
    """It is added while the flow waits for the longer ones."""
    renewer = SimulatedRenewer()
    renewer.add_leases("long")
    renewer.advance_to(1.0)
    renewer.add_leases("short", ttl_s=6.0)
    renewer.advance_to(3.0)
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [2.8]


def test_a_confirmation_counts_from_when_its_own_request_was_sent() -> None:
    """t_sent + 0.98 * (waited_s + ttl_s) - guard; it was parked for 1.499 s."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.advance_to(50.0)
    renewer.triad.set_behavior("primary", frozen())
    renewer.runner.call_at(
        renewer.started_at + 60.5, lambda: renewer.triad.set_behavior("secondary", master(8))
    )
    renewer.advance_to(65.0)
    sent_at = renewer.started_at + 59.0
    assert record.confirmed_at == pytest.approx(sent_at)
    assert record.valid_until == pytest.approx(sent_at + 0.98 * (1.5 + 180) - 0.25)


def test_a_renewal_at_a_slow_master_is_not_sent_to_others() -> None:
    """No caller waits for a renewal, so others are asked only after a twelfth of the ttl."""
    renewer = SimulatedRenewer(ttl_s=12.0)
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", frozen())
    renewer.advance_to(4.55)
    assert [(at, call.node) for at, call in renewer.requests_of_kind("renewals")] == [(3.6, 0)]
    renewer.advance_to(4.65)
    assert [call.node for _, call in renewer.requests_of_kind("renewals")] == [0, 1]


@pytest.mark.parametrize("late_s", [0.6, 2.0, 4.9])
def test_a_busy_master_gets_one_request_for_each_renewal(late_s: float) -> None:
    """If each of its clients asked the two others as well, the load would triple."""
    renewer = SimulatedRenewer(ttl_s=120.0)
    record = renewer.add_leases("a")
    slow = master(
        7, lambda *asked: replace(respond_with_success(*asked), after_s=late_s), ttl_s=120.0
    )
    renewer.triad.set_behavior("primary", slow)
    renewer.advance_to(130.0)
    assert [call.node for _, call in renewer.requests_of_kind("renewals")] == [0, 0, 0]
    assert record.valid_until > renewer.started_at + 200


def test_a_shorter_ttl_takes_effect() -> None:
    """The latest ttl of the master limits the validity of the lease."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", replace(master(7), ttl_s=6.0))
    renewer.advance_to(55.0)
    assert record.valid_until == pytest.approx(renewer.started_at + 54.0 + 0.98 * 6 - 0.25)
    assert renewer.leases.ttl_s == 6.0
    renewer.advance_to(56.0)
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [54.0, 55.8]


def test_a_failover_costs_one_request_for_each_node_and_no_lease() -> None:
    """The same renewal is parked at both survivors."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", "b", "c")
    renewer.triad.set_behavior("primary", down())
    renewer.triad.set_behavior_at(80.0, "secondary", master(8))
    renewer.triad.set_behavior_at(80.0, "tertiary", standby("secondary", 8))
    renewer.advance_to(100.0)
    assert renewer.event_times(Lost) == []
    assert renewer.event_times(Suspect) == [59.0, 59.0, 59.0]
    assert renewer.event_times(Recovered) == [80.001, 80.001, 80.001]
    assert renewer.triad.request_counts()["secondary"] == 1


# --- suspect, recovered, expired ------------------------------------------------------------------


def test_a_renewal_unconfirmed_for_t_makes_a_lease_suspect_and_an_answer_recovers_it() -> None:
    """Unsure is a state; T = min(5 s, ttl/12)."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    for name in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(name, down())
    renewer.advance_to(58.9)
    assert renewer.events == []
    renewer.advance_to(59.5)
    (event,) = [event for _, event in renewer.events]
    assert isinstance(event, Suspect)
    assert event.expires_in_s == pytest.approx(0.98 * 180 - 0.25 - 59)
    assert record.state(renewer.runner.now) == LeaseState.SUSPECT
    assert record.is_valid(renewer.runner.now) is True
    renewer.triad.set_behavior("primary", master(7))
    renewer.advance_to(62.0)
    assert renewer.event_times(Recovered) == [pytest.approx(60.0, abs=1.0)]
    assert record.state(renewer.runner.now) is LeaseState.HELD


@pytest.mark.parametrize("ttl_s", [1.0, 6.0, 180.0, 3600.0])
def test_an_unconfirmed_lease_expires_at_its_time(ttl_s: float) -> None:
    """t_sent + 0.98 * (waited_s + ttl_s) - guard, guard = min(0.25 s, ttl/20)."""
    renewer = SimulatedRenewer(ttl_s=ttl_s)
    record = renewer.add_leases("a", reacquire=False)
    for name in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(name, frozen())
    end_s = 0.98 * ttl_s - min(0.25, ttl_s / 20)
    renewer.advance_to(end_s - 0.001)
    assert record.is_valid(renewer.runner.now)
    assert renewer.event_times(Lost) == []
    assert not record.is_valid(renewer.started_at + end_s + 1e-6)
    renewer.advance_to(end_s + 0.001)
    assert renewer.event_times(Lost) == [pytest.approx(end_s, abs=1e-3)]
    assert record.state(renewer.runner.now) is LeaseState.LOST
    assert record.lost_reason


def test_a_late_answer_does_not_restore_an_expired_lease_without_an_event() -> None:
    """The holder got ``Lost``; only another event may change that."""
    renewer = SimulatedRenewer(ttl_s=6.0)
    record = renewer.add_leases("a", reacquire=False)
    usual = master(7).serve
    assert usual is not None
    late = replace(
        master(7), serve=lambda part, call, now: replace(usual(part, call, now), after_s=0.4)
    )
    for name in ("secondary", "tertiary"):
        renewer.triad.set_behavior(name, down())
    renewer.triad.set_behavior("primary", down())
    renewer.advance_to(5.3)
    renewer.triad.set_behavior("primary", late)
    renewer.runner.close(
        renewer.tasks[1]
    )  # the watch has not had its turn yet: the thread was held up
    renewer.advance_to(8.0)
    assert len(renewer.event_times(Lost)) == 1
    assert not record.is_valid(renewer.runner.now)


@pytest.mark.parametrize("ttl_s", [6.0, 180.0])
def test_a_batch_that_does_not_pass_the_network_is_halved_until_it_does(ttl_s: float) -> None:
    """Path MTU; 40 renewals in one request never arrive."""
    renewer = SimulatedRenewer(ttl_s=ttl_s, random=0.5)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25, ttl_s=ttl_s))
    renewer.add_leases(*(f"id-{number}" for number in range(40)))
    renewer.advance_to(0.6 * ttl_s)
    direct = [
        len(lease_ids_of(call))
        for _, call in renewer.requests_of_kind("renewals")
        if call.node == 0
    ]
    assert direct == [40, 20, 20]
    renewer.advance_to(50 * ttl_s)
    assert renewer.event_times(Lost) == []
    assert all(record.phase is LeasePhase.HELD for record in renewer.leases._records.values())
    # A larger batch is tried again, and ever more rarely.
    direct = [
        len(lease_ids_of(call))
        for _, call in renewer.requests_of_kind("renewals")
        if call.node == 0
    ]
    assert 3 <= direct.count(40) <= 5


def test_hundreds_of_leases_on_such_a_network_are_kept() -> None:
    """There is no time for one halving after the other."""
    renewer = SimulatedRenewer(ttl_s=12.0)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(12, ttl_s=12.0))
    renewer.add_leases(*(f"id-{number}" for number in range(180)))
    renewer.advance_to(13.0)
    assert renewer.event_times(Lost) == []


def test_a_batch_grows_again_when_the_network_lets_it_pass() -> None:
    renewer = SimulatedRenewer(random=0.5)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25))
    renewer.add_leases(*(f"id-{number}" for number in range(40)))
    renewer.triad.set_behavior_at(100.0, "primary", master(7))
    renewer.advance_to(1000.0)
    assert [len(lease_ids_of(call)) for _, call in renewer.requests_of_kind("renewals")][-5:] == [
        40
    ] * 5


def test_returns_that_do_not_pass_the_network_are_halved_too() -> None:
    renewer = SimulatedRenewer()
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25))
    for number in range(100):
        renewer.leases.queue_checkin(f"id-{number}", now=renewer.runner.now)
    renewer.advance_to(10.0)
    assert renewer.leases.pending_checkins == {}


@pytest.mark.parametrize("random", [0.0, 1.0])
@pytest.mark.parametrize("rtt_s, ttl_s", [(0.6, 3.0), (0.3, 2.0), (0.6, 6.0), (0.9, 12.0)])
def test_a_lease_recovers_when_the_path_becomes_slow(
    rtt_s: float, ttl_s: float, random: float
) -> None:
    """Attempts and connects scale with the path, within the ttl."""
    renewer = SimulatedRenewer(ttl_s=ttl_s, random=random)
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", far_master(rtt_s, ttl_s=ttl_s))
    renewer.advance_to(20 * ttl_s)
    assert record.is_valid(renewer.runner.now)
    assert renewer.event_times(Lost) == []
    # Once the round trip is measured, an answer that takes as long is not overdue.
    assert len(renewer.event_times(Suspect)) <= 1


def test_after_a_sleep_all_leases_are_renewed_at_once() -> None:
    """A late wake-up renews everything first."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", "b")
    renewer.advance_to(10.0)
    renewer.leases.make_all_due(renewer.runner.now)
    renewer.advance_to(10.1)
    assert [(at, lease_ids_of(call)) for at, call in renewer.requests_of_kind("renewals")] == [
        (10.0, ("a", "b"))
    ]


# --- the master does not know it ------------------------------------------------------------------


def test_a_lease_that_the_master_does_not_know_is_claimed_at_once() -> None:
    """Invalid meanwhile; the same seq proves that no one else had it."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", answers(renewals=unknown))
    renewer.advance_to(54.0)
    assert record.is_valid(renewer.runner.now)
    renewer.advance_to(54.0015)
    assert record.phase == LeasePhase.CLAIMING
    assert record.is_valid(renewer.runner.now) is False
    renewer.advance_to(55.0)
    (at, claim), *more = renewer.requests_of_kind("claim")
    assert at == 54.001
    assert more == []
    assert claim.request.target == "/v1/checkouts/a"
    assert json.loads(claim.request.body)["reclaim"]["seq"] == 42
    assert [event for _, event in renewer.events] == [
        Reacquired(lease_id="a", grant=record.grant, same_seat=True)
    ]
    assert record.is_valid(renewer.runner.now)


@pytest.mark.parametrize("changes", [{"seq": 43}, {"cluster": "new"}])
def test_another_seq_or_cluster_is_another_seat(changes: dict[str, Any]) -> None:
    """Protocol, Identity: seq is the fencing token, of one cluster."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", seq=42, cluster=changes.get("cluster", CLUSTER_ID))
    renewer.triad.set_behavior(
        "primary",
        answers(renewals=unknown, claim=lambda _call: grant_body("a", seq=changes.get("seq", 42))),
    )
    renewer.advance_to(55.0)
    assert [event.same_seat for _, event in renewer.events if isinstance(event, Reacquired)] == [
        False
    ]


@pytest.mark.parametrize("reacquire", [True, False])
def test_a_refused_claim_loses_the_lease(*, reacquire: bool) -> None:
    """``Lost``, once; ``reacquire`` decides whether it is claimed again."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a", reacquire=reacquire)
    renewer.triad.set_behavior(
        "primary", answers(renewals=unknown, claim=problem_body("seats-taken", detail="All taken."))
    )
    renewer.advance_to(80.0)
    assert [event for _, event in renewer.events] == [Lost(lease_id="a", reason="All taken.")]
    assert record.lost_reason == "All taken."
    claims = [at for at, _ in renewer.requests_of_kind("claim")]
    assert len(claims) == (6 if reacquire else 1)
    assert all(later - earlier >= 5.0 for earlier, later in pairwise(claims))
    renewer.triad.set_behavior("primary", answers(renewals=unknown))
    renewer.advance_to(90.0)
    assert len(renewer.event_times(Reacquired)) == (1 if reacquire else 0)


def test_a_claim_without_an_answer_for_t_loses_the_lease() -> None:
    """Unanswered for T, Lost."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")

    def unknown_then_silent(call: PendingRequest) -> dict[str, Any]:
        for name in ("primary", "secondary", "tertiary"):
            renewer.runner.call_later(0.0, partial(renewer.triad.set_behavior, name, frozen()))
        return unknown(call)

    renewer.triad.set_behavior("primary", answers(renewals=unknown_then_silent))
    renewer.advance_to(70.0)
    assert renewer.event_times(Lost) == [pytest.approx(59.001)]


def test_an_unanswered_claim_is_given_up_without_reacquire() -> None:
    """With ``reacquire="never"`` nothing else would free the seat before its ttl ends."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", reacquire=False)
    silent_claims = answers(renewals=unknown)
    serve = silent_claims.serve
    assert serve is not None
    late = replace(
        silent_claims,
        serve=lambda part, call, now: (
            replace(serve(part, call, now), after_s=100.0)
            if request_kind(call) == "claim"
            else serve(part, call, now)
        ),
    )
    renewer.triad.set_behavior("primary", late)
    renewer.advance_to(70.0)
    assert renewer.event_times(Lost) != []
    assert {lease_ids_of(call) for _, call in renewer.requests_of_kind("return")} == {("a",)}


def test_a_claim_with_a_grant_that_does_not_match_is_lost_and_returned() -> None:
    """A grant with a wrong nonce is not a grant."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    wrong = {"status": 201, **grant_body("a"), "nonce": "another"}
    renewer.triad.set_behavior("primary", answers(renewals=unknown, claim=wrong))
    renewer.advance_to(100.0)
    assert not record.is_valid(renewer.runner.now)
    assert renewer.event_times(Reacquired) == []
    assert len(renewer.event_times(Lost)) == 1
    assert "nonce must be" in record.lost_reason
    assert [lease_ids_of(call) for _, call in renewer.requests_of_kind("return")] == [("a",)]


def test_an_id_that_was_returned_is_never_claimed_again() -> None:
    """Protocol, Problems: id-returned."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary", answers(renewals=unknown, claim=problem_body("id-returned"))
    )
    renewer.advance_to(300.0)
    assert len(renewer.requests_of_kind("claim")) == 1
    assert len(renewer.event_times(Lost)) == 1


@pytest.mark.parametrize(
    "name", ["overloaded", "electing", "no-quorum", "bad-request", "a-problem-of-2031"]
)
def test_no_other_problem_of_one_id_ends_its_lease(name: str) -> None:
    """Only the local deadline or the master (-41) ends a lease."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary",
        answers(
            renewals=lambda call: {"results": dict.fromkeys(lease_ids_of(call), problem_body(name))}
        ),
    )
    renewer.advance_to(100.0)
    assert record.phase is LeasePhase.SUSPECT
    assert renewer.requests_of_kind("claim") == []


def test_a_lost_lease_is_claimed_again_when_the_triad_is_back() -> None:
    """``reacquire="auto"``, after the local deadline."""
    renewer = SimulatedRenewer(ttl_s=6.0)
    record = renewer.add_leases("a")
    for name in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(name, down())
    renewer.advance_to(60.0)
    assert len(renewer.event_times(Lost)) == 1
    renewer.triad.set_behavior("primary", replace(master(9), ttl_s=6.0))
    renewer.advance_to(63.0)
    assert len(renewer.event_times(Reacquired)) == 1
    assert record.is_valid(renewer.runner.now)


def test_a_lost_lease_is_claimed_again_on_a_slow_network() -> None:
    """Attempts of a twelfth of the ttl would always time out there."""
    renewer = SimulatedRenewer(ttl_s=6.0)
    renewer.add_leases("a")
    for name in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(name, down())
    renewer.advance_to(60.0)
    slow = replace(master(9), ttl_s=6.0)
    serve = slow.serve
    assert serve is not None
    renewer.triad.set_behavior(
        "primary",
        replace(slow, serve=lambda part, call, now: replace(serve(part, call, now), after_s=0.8)),
    )
    renewer.advance_to(66.0)
    assert len(renewer.event_times(Reacquired)) == 1


def test_an_answer_older_than_a_claim_does_not_affect_it() -> None:
    """A renewal that was sent before the seat was granted anew says nothing about the new grant."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    from palclient.core.protocol import RenewReply
    from tests.support.simulated.scripted_triad import make_node_info

    old = RenewReply(sender=make_node_info(), results={"a": "lease-unknown"}, waited_s=0.0)
    renewer.leases.apply_renewal(("a",), renewer.started_at - 1.0, old)
    assert record.is_valid(renewer.runner.now)
    renewer.leases.apply_renewal(("a",), renewer.started_at - 1.0, replace(old, results={"a": 1.0}))
    assert record.ttl_s == 180.0
    renewer.leases.apply_renewal(("a",), renewer.started_at, old)
    assert record.is_valid(renewer.runner.now), (
        "sent in the same tick of the clock as the claim: nobody knows which was served first"
    )
    renewer.leases.apply_renewal(("a",), renewer.started_at + 1.0, old)
    assert record.phase is LeasePhase.CLAIMING


# --- answers that lack something ------------------------------------------------------------------


@pytest.mark.parametrize("results", [{}, {"somebody-else": {"ttl_s": 180}}])
def test_a_reply_without_one_of_the_ids_causes_no_storm(
    results: dict[str, Any],
) -> None:
    """It is repeated at the interval of probes until the lease expires."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", reacquire=False)
    renewer.triad.set_behavior("primary", answers(renewals={"results": results, "waited_s": 0.0}))
    renewer.advance_to(400.0)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]
    assert all(later - earlier >= 0.5 for earlier, later in pairwise(times))
    assert renewer.event_times(Lost) == [pytest.approx(0.98 * 180 - 0.25)]


def test_a_lease_that_is_missing_in_replies_does_not_delay_the_others() -> None:
    """The others are renewed in time, in separate requests."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a", reacquire=False)
    other = renewer.add_leases("b")
    renewer.triad.set_behavior(
        "primary",
        answers(
            renewals=lambda call: {
                "results": {one: {"ttl_s": 180} for one in lease_ids_of(call) if one == "b"}
            }
        ),
    )
    renewer.advance_to(400.0)
    assert [event.lease_id for _, event in renewer.events if isinstance(event, Lost)] == ["a"]
    assert other.is_valid(renewer.runner.now)


@pytest.mark.parametrize("ttl_s", [1e-9, 0.0, 0.001])
def test_a_renewal_with_a_ttl_of_zero_ends_the_lease_without_a_storm(ttl_s: float) -> None:
    """Numbers from the server are bounded.

    The lease is claimed again at the interval of claims; the others are renewed as before.
    """
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    other = renewer.add_leases("b")
    renewer.triad.set_behavior(
        "primary",
        answers(
            renewals=lambda call: {
                "results": {
                    one: {"ttl_s": ttl_s if one == "a" else 180.0} for one in lease_ids_of(call)
                }
            }
        ),
    )
    renewer.advance_to(120.0)
    assert len(renewer.requests_of_kind("renewals")) == 3
    assert len(renewer.requests_of_kind("claim")) == 2
    assert other.is_valid(renewer.runner.now)


def test_an_overloaded_master_gets_no_request_before_retry_after() -> None:
    """Protocol, Problems."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", overloaded(7, 10.0))
    renewer.advance_to(76.0)
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [54.0, 64.001, 74.002]


# --- returning ------------------------------------------------------------------------------------


def test_a_lease_that_is_returned_during_its_renewal_stays_returned() -> None:
    """The answer of the renewal is ignored."""
    for reply in (None, unknown):
        renewer = SimulatedRenewer()
        record = renewer.add_leases("a")
        renewer.triad.set_behavior("primary", answers(renewals=reply))
        renewer.advance_to(54.0)
        assert len(renewer.requests_of_kind("renewals")) == 1
        renewer.leases.remove("a")
        renewer.advance_to(60.0)
        assert record.phase is LeasePhase.RETURNED
        assert renewer.events == []
        assert renewer.requests_of_kind("claim") == []


def test_a_lease_that_is_returned_during_its_claim_is_returned_again() -> None:
    """Exactly once: the claim may have been served after the return."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", answers(renewals=unknown))
    renewer.advance_to(54.0015)
    assert len(renewer.requests_of_kind("claim")) == 1
    renewer.leases.remove("a")
    renewer.advance_to(60.0)
    assert record.phase is LeasePhase.RETURNED
    assert renewer.event_times(Reacquired) == []
    assert [lease_ids_of(call) for _, call in renewer.requests_of_kind("return")] == [("a",)]
    assert renewer.leases.list_checkout_ids() == ()


@pytest.mark.parametrize("answer", [problem_body("seats-taken"), problem_body("id-returned")])
def test_a_claim_refused_after_the_return_changes_nothing(answer: dict[str, Any]) -> None:
    """It is not lost: the holder returned it."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", answers(renewals=unknown, claim=answer))
    renewer.advance_to(54.0015)
    renewer.leases.remove("a")
    renewer.advance_to(60.0)
    assert record.phase == LeasePhase.RETURNED
    assert renewer.events == []


def test_returning_twice_is_harmless() -> None:
    """api.md: ``checkin``."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    assert renewer.leases.remove("a") is not None
    assert renewer.leases.remove("a") is None


def test_a_lease_that_was_dropped_is_returned() -> None:
    """api.md: a lease that is dropped without checkin is returned."""
    renewer = SimulatedRenewer()
    record = renewer.add_leases("a")
    renewer.leases.on_garbage_collected("a")
    assert renewer.leases.list_checkout_ids() == ("a",)
    renewer.advance_to(1.0)
    assert record.phase is LeasePhase.RETURNED
    assert [(at, lease_ids_of(call)) for at, call in renewer.requests_of_kind("return")] == [
        (0.0, ("a",))
    ]
    renewer.leases.on_garbage_collected("never-seen")
    renewer.advance_to(2.0)
    assert len(renewer.requests_of_kind("return")) == 1


def test_a_return_is_repeated_until_a_master_confirms_it() -> None:
    """The renewal thread continues an unconfirmed return."""
    renewer = SimulatedRenewer()
    for name in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(name, down())
    renewer.leases.queue_checkin("a", now=renewer.runner.now)
    renewer.advance_to(30.0)
    assert renewer.leases.pending_checkins
    renewer.triad.set_behavior("secondary", master(8))
    renewer.advance_to(34.0)
    assert not renewer.leases.pending_checkins
    asked = len(renewer.runner.sent_requests)
    renewer.advance_to(100.0)
    assert len(renewer.runner.sent_requests) == asked


def test_a_return_is_not_repeated_after_the_ttl() -> None:
    """Protocol: by then the seat is free, and the id stays invalid for a minute."""
    for ttl_s, settled_s in ((6.0, 60.0), (180.0, 180.0)):
        renewer = SimulatedRenewer(ttl_s=ttl_s)
        renewer.add_leases("b")
        renewer.leases.remove("b")
        for name in ("primary", "secondary", "tertiary"):
            renewer.triad.set_behavior(name, down())
        renewer.leases.queue_checkin("a", now=renewer.runner.now)
        renewer.advance_to(settled_s - 3.0)
        assert renewer.leases.pending_checkins
        renewer.advance_to(settled_s + 3.0)
        assert not renewer.leases.pending_checkins


def test_many_returns_go_in_batches() -> None:
    """Protocol: at most 1,000 ids in one request."""
    renewer = SimulatedRenewer()
    for number in range(1500):
        renewer.leases.queue_checkin(f"lease-{number}", now=renewer.runner.now)
    renewer.advance_to(1.0)
    assert sum(len(lease_ids_of(call)) for _, call in renewer.requests_of_kind("returns")) >= 1500
    assert (
        max(len(lease_ids_of(call)) for _, call in renewer.requests_of_kind("returns")) == MAX_IDS
    )
    assert not renewer.leases.pending_checkins


@pytest.mark.parametrize("results", [{}, {"somebody-else": True}])
def test_a_return_that_is_missing_in_the_reply_is_repeated_after_a_delay(
    results: dict[str, bool],
) -> None:
    """An id that was not requested does not count as returned."""
    renewer = SimulatedRenewer()
    renewer.triad.set_behavior("primary", answers(returns={"results": results}))
    renewer.triad.set_behavior(
        "primary",
        replace(answers(returns={"results": results}, **{"return": {"results": results}})),
    )
    renewer.leases.queue_checkin("a", now=renewer.runner.now)
    renewer.leases.queue_checkin("b", now=renewer.runner.now)
    renewer.advance_to(10.0)
    assert len(renewer.runner.sent_requests) <= 7
    assert set(renewer.leases.pending_checkins) == {"a", "b"}


def test_returns_that_are_confirmed_one_by_one_are_repeated_after_a_delay() -> None:
    """One request for each id in succession would be a storm."""
    renewer = SimulatedRenewer()
    renewer.triad.set_behavior(
        "primary", answers(returns=lambda call: {"results": {lease_ids_of(call)[0]: True}})
    )
    for number in range(20):
        renewer.leases.queue_checkin(f"lease-{number}", now=renewer.runner.now)
    renewer.advance_to(9.0)
    assert len(renewer.requests_of_kind("returns")) == 5


def test_slower_attempts_are_cancelled_while_the_flow_continues() -> None:
    """A renewal flow does not end, so this cannot wait for its end."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", frozen())
    renewer.triad.set_behavior("tertiary", electing(7))
    renewer.triad.set_behavior_at(64.3, "secondary", master(8))
    renewer.advance_to(64.4)
    assert [task.pending_requests for task in renewer.tasks] == [{}] * 4
    assert sorted(asked.request.node for asked in renewer.runner.cancelled_requests) == [0, 2]


# --- borrowed seats -------------------------------------------------------------------------------


@dataclass(kw_only=True)
class Borrowed:
    """A lease that uses a borrowed seat."""

    record: LeaseRecord

    def release(self) -> None:
        """Let others use the seat."""

    def abandon(self) -> None:
        """Let go of the seat."""


def test_the_end_of_a_borrowed_seat_is_reported_without_a_request() -> None:
    """B2: nobody renews it."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    record = renewer.leases._records.pop("a")
    record.valid_until, record.reacquire = renewer.started_at + 86400.0, False
    record.grant = replace(record.grant, borrowed_until="2030-01-02T00:00:00+00:00")
    renewer.leases.add_offline_lease("a", Borrowed(record=record))
    assert [each.state(renewer.runner.now) for each in renewer.leases.list_all()] == [
        LeaseState.HELD
    ]
    renewer.advance_to(86500.0)
    assert renewer.events == [
        (86400.0, Lost(lease_id="a", reason="the time for which it was borrowed is over"))
    ]
    assert [each.state(renewer.runner.now) for each in renewer.leases.list_all()] == [
        LeaseState.LOST
    ]
    assert renewer.runner.sent_requests == []
    assert renewer.leases.remove_offline_lease("a") is not None
    assert renewer.leases.is_empty


# --- another cluster ------------------------------------------------------------------------------


def test_a_replaced_cluster_ends_only_the_leases_of_the_old_one() -> None:
    """Protocol, Identity; a lease that the new cluster granted a moment ago is held."""
    renewer = SimulatedRenewer()
    old = renewer.add_leases("old", reacquire=False)
    new = renewer.add_leases("new", cluster="new")
    renewer.triad.set_known_master("secondary", 1, cluster="new")
    renewer.triad.set_known_master("primary", 1, cluster="new")
    renewer._wake()
    renewer.advance_to(1.0)
    assert [event for _, event in renewer.events] == [
        Lost(lease_id="old", reason="the cluster was replaced by another")
    ]
    assert old.is_valid(renewer.runner.now) is False
    assert new.is_valid(renewer.runner.now) is True


def test_a_lease_of_the_old_cluster_is_claimed_in_the_new_one() -> None:
    """``reacquire="auto"``; it is another seat."""
    renewer = SimulatedRenewer()
    for name, part in (
        ("primary", master(1, cluster="new")),
        ("secondary", standby("primary", 1, cluster="new")),
    ):
        renewer.triad.set_behavior(name, part)
    renewer.add_leases("a")
    renewer.triad.set_known_master("secondary", 1, cluster="new")
    renewer.triad.set_known_master("primary", 1, cluster="new")
    renewer._wake()
    renewer.advance_to(10.0)
    assert [type(event) for _, event in renewer.events] == [Lost, Reacquired]
    assert [event.same_seat for _, event in renewer.events if isinstance(event, Reacquired)] == [
        False
    ]


def test_electing_nodes_park_a_renewal_and_get_no_other() -> None:
    """Protocol, Parking: a tenth of the requests."""
    renewer = SimulatedRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", down())
    renewer.triad.set_behavior("secondary", electing(7))
    renewer.triad.set_behavior("tertiary", electing(7))
    renewer.advance_to(83.0)
    assert (
        renewer.triad.request_counts()["secondary"]
        == renewer.triad.request_counts()["tertiary"]
        == 1
    )


def test_leases_share_equal_objects_and_nothing_else() -> None:
    """A client holds thousands of leases, which differ in few members."""
    renewer = SimulatedRenewer()
    first, same = (renewer.add_leases(lease_id, ttl_s=float("60.5")) for lease_id in "ab")
    other = renewer.add_leases("c", ttl_s=90.5)
    assert same.grant.ttl_s is same.ttl_s is first.ttl_s
    assert same.grant.id == "b"
    assert other.grant.id == "c"
    assert other.ttl_s == 90.5
