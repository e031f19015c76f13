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
from palclient.core.leases.lease_states import LeasePhase
from palclient.core.leases.lease_table import LeaseRecord
from palclient.core.wire.protocol import MAX_IDS, RenewReply
from palclient.events import Lost, Reacquired, Recovered, Suspect
from palclient.models import LeaseState
from tests.support.simulated.renewal import CREATED_RENEWERS, SimulatedLeaseRenewer
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    CLUSTER_ID,
    NodeBehavior,
    down,
    electing,
    frozen,
    grant_body,
    lease_ids_of,
    make_node_info,
    master,
    master_dropping_batches_over,
    overloaded,
    problem_body,
    request_kind,
    respond_with_success,
    standby,
)

# Per address. Four flows share it, and a lease with a 6 s TTL retries every 0.25 s.
MAX_REQUESTS_PER_S = 30


@pytest.fixture(autouse=True)
def _assert_no_request_storm() -> Iterator[None]:
    """Fail any test whose simulated client sent requests too fast."""
    CREATED_RENEWERS.clear()
    yield
    for renewer in CREATED_RENEWERS:
        assert renewer.triad.peak_request_rate() <= MAX_REQUESTS_PER_S, "\n".join(
            renewer.triad.trace[-60:]
        )


def master_responding(**body_by_kind: Any) -> NodeBehavior:
    """Return a master with custom responses for some request kinds, such as ``renewals=``.

    Each value is a JSON body, or a function from the request to one. Other requests succeed.
    """
    base_master = master(term=7)
    assert base_master.serve is not None
    serve_default = base_master.serve

    def serve_custom(
        behavior: NodeBehavior, request: PendingRequest, now: float
    ) -> ScriptedResponse:
        body = body_by_kind.get(request_kind(request))
        if body is None:
            return serve_default(behavior, request, now)
        body = body(request) if callable(body) else body
        return ScriptedResponse(status=body.get("status", 200), body=body)

    return replace(base_master, serve=serve_custom)


def all_leases_unknown(request: PendingRequest) -> dict[str, Any]:
    """Return a renewal response body that reports "lease-unknown" for every requested lease."""
    return {
        "results": {lease_id: problem_body("lease-unknown") for lease_id in lease_ids_of(request)},
        "waited_s": 0.0,
    }


def high_latency_master(rtt_s: float, *, ttl_s: float) -> NodeBehavior:
    """Return a master that takes one round trip to connect to, and another to respond.

    A request that times out closes its connection, so the next one must reconnect.
    """
    is_connected = True

    def serve(behavior: NodeBehavior, request: PendingRequest, now: float) -> ScriptedResponse:
        nonlocal is_connected
        duration_s = rtt_s if is_connected else 2 * rtt_s
        connects_in_time = is_connected or now + rtt_s <= request.connect_deadline
        is_connected = connects_in_time and now + duration_s <= request.response_deadline
        return replace(
            respond_with_success(behavior, request, now),
            # If the connection times out, the response effectively never arrives.
            after_s=duration_s if connects_in_time else 1e6,
        )

    return master(7, serve, ttl_s=ttl_s)


# --- Renewal ---


@pytest.mark.parametrize("random, expected", [(0.0, 54.0), (0.5, 57.0), (1.0, 60.0)])
def test_renewal_interval_is_third_of_ttl_minus_jitter(random: float, expected: float) -> None:
    """The TTL is 180 s, so the interval is 54 to 60 s, depending on the random number."""
    renewer = SimulatedLeaseRenewer(random=random)
    renewer.add_leases("a")
    renewer.advance_to(400)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]

    assert times[0] == expected
    assert {round(later - earlier, 4) for earlier, later in pairwise(times)} == {expected}
    assert renewer.events == []


def test_each_renewal_draws_new_jitter() -> None:
    """The interval is 54 s for the initial random number 0, and 60 s for 1."""
    renewer = SimulatedLeaseRenewer(random=0.0)
    renewer.add_leases("a")
    renewer.triad.random = 1.0
    renewer.advance_to(120.0)

    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [54.0, 114.0]


def test_renewal_batches_leases_that_are_nearly_due() -> None:
    """A lease is due after 60 s, and may join another lease's renewal after 54 s."""
    # Maximum jitter moves the renewal from 54 s to 60 s.
    renewer = SimulatedLeaseRenewer(random=1.0)
    renewer.add_leases("a")
    renewer.advance_to(5.0)
    renewer.add_leases("b")
    renewer.advance_to(10.0)
    renewer.add_leases("c")

    renewer.advance_to(69.0)
    assert [
        (at, lease_ids_of(request)) for at, request in renewer.requests_of_kind("renewals")
    ] == [(60.0, ("a", "b"))]

    renewer.advance_to(70.0)
    assert renewer.requests_of_kind("renewals")[1][1].request.body == b'{"ids":["c"]}'


@pytest.mark.long
def test_leases_checked_out_in_sequence_share_renewal_requests() -> None:
    """Separate jitter for each of the 1,000 leases would split every batch."""
    renewer = SimulatedLeaseRenewer()
    random = Random(4)
    renewer.leases.random = random.random
    for number in range(1000):
        renewer.add_leases(f"lease-{number}")
        renewer.advance_to(number / 100)
    renewer.advance_to(500.0)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]

    # First round: the checkouts span 10 s, and a renewal may wait up to 6 s for more leases.
    assert sum(at < 70 for at in times) <= 30
    # Then eight more rounds, of about ten requests at most.
    assert sum(at >= 70 for at in times) <= 8 * 10
    assert renewer.events == []


def test_renewals_are_split_into_batches_of_max_ids() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases(*(f"lease-{number}" for number in range(2500)))

    # Renewals are due at 54 s and 108 s.
    renewer.advance_to(56.0)
    assert [len(lease_ids_of(request)) for _, request in renewer.requests_of_kind("renewals")] == [
        MAX_IDS,
        MAX_IDS,
        500,
    ]

    renewer.advance_to(107.0)
    assert len(renewer.requests_of_kind("renewals")) == 3


def test_new_short_lease_is_renewed_before_older_long_lease() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("long")
    renewer.advance_to(1.0)
    renewer.add_leases("short", ttl_s=6.0)
    renewer.advance_to(3.0)

    # Added at 1 s, and due after 30 % of its TTL.
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [2.8]


def test_validity_counts_from_send_time_of_successful_renewal() -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.advance_to(50.0)
    renewer.triad.set_behavior("primary", frozen())
    renewer.runner.call_at(
        renewer.started_at + 60.5, lambda: renewer.triad.set_behavior("secondary", master(term=8))
    )
    renewer.advance_to(65.0)
    # The renewal went to the frozen primary at 54 s, and to the secondary 5 s later.
    sent_at = renewer.started_at + 59.0

    assert record.confirmed_at == pytest.approx(sent_at)
    # 98 % of the 1.5 s wait for the election and the 180 s TTL, minus a 0.25 s safety margin.
    assert record.valid_until == pytest.approx(sent_at + 0.98 * (1.5 + 180) - 0.25)


def test_renewal_waits_twelfth_of_ttl_before_trying_second_node() -> None:
    """The renewal goes to the master (node 0) at 3.6 s, and to node 1 a second later."""
    renewer = SimulatedLeaseRenewer(ttl_s=12.0)
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", frozen())

    renewer.advance_to(4.55)
    assert [(at, request.node) for at, request in renewer.requests_of_kind("renewals")] == [
        (3.6, 0)
    ]

    renewer.advance_to(4.65)
    assert [request.node for _, request in renewer.requests_of_kind("renewals")] == [0, 1]


@pytest.mark.parametrize("latency_s", [0.6, 2.0, 4.9])
def test_slow_master_gets_one_request_per_renewal(latency_s: float) -> None:
    """If every client of a busy master (node 0) also tried the standbys, the load would triple."""
    renewer = SimulatedLeaseRenewer(ttl_s=120.0)
    record = renewer.add_leases("a")
    slow_master = master(
        7, lambda *args: replace(respond_with_success(*args), after_s=latency_s), ttl_s=120.0
    )
    renewer.triad.set_behavior("primary", slow_master)
    renewer.advance_to(130.0)

    # A renewal is due about every 36 s. The third extends the lease beyond 200 s.
    assert [request.node for _, request in renewer.requests_of_kind("renewals")] == [0, 0, 0]
    assert record.valid_until > renewer.started_at + 200


def test_shorter_ttl_in_renewal_response_takes_effect() -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", replace(master(term=7), ttl_s=6.0))

    renewer.advance_to(55.0)
    # The renewal at 54 s cuts the TTL from 180 s to 6 s, less safety margins of 2 % and 0.25 s.
    assert record.valid_until == pytest.approx(renewer.started_at + 54.0 + 0.98 * 6 - 0.25)
    assert renewer.leases.ttl_s == 6.0

    renewer.advance_to(56.0)
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [54.0, 55.8]


def test_leases_survive_failover_with_one_request_to_new_master() -> None:
    """The renewal starts at 54 s and is overdue (suspect) 5 s later.

    It waits at the secondary, which is elected at 80 s and responds 1 ms later.
    """
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a", "b", "c")
    renewer.triad.set_behavior("primary", down())
    renewer.triad.set_behavior_at(80.0, "secondary", master(term=8))
    renewer.triad.set_behavior_at(80.0, "tertiary", standby("secondary", term=8))
    renewer.advance_to(100.0)

    assert renewer.event_times(Lost) == []
    assert renewer.event_times(Suspect) == [59.0, 59.0, 59.0]
    assert renewer.event_times(Recovered) == [80.001, 80.001, 80.001]
    assert renewer.triad.request_counts()["secondary"] == 1


# --- Suspect, recovered and expired leases ---


def test_overdue_renewal_makes_lease_suspect_until_confirmed() -> None:
    """With a TTL of 180 s, the renewal is sent at 54 s and is overdue at 59 s."""
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, down())

    renewer.advance_to(58.9)
    assert renewer.events == []

    renewer.advance_to(59.5)
    (event,) = [event for _, event in renewer.events]
    assert isinstance(event, Suspect)
    # The TTL, minus safety margins of 2 % and 0.25 s, minus the time elapsed.
    assert event.expires_in_s == pytest.approx(0.98 * 180 - 0.25 - 59)
    assert record.state(renewer.runner.now) == LeaseState.SUSPECT
    assert record.is_valid(renewer.runner.now) is True

    renewer.triad.set_behavior("primary", master(term=7))
    renewer.advance_to(62.0)
    assert renewer.event_times(Recovered) == [pytest.approx(60.0, abs=1.0)]
    assert record.state(renewer.runner.now) is LeaseState.HELD


@pytest.mark.parametrize("ttl_s", [1.0, 6.0, 180.0, 3600.0])
def test_unrenewed_lease_expires_just_before_ttl(ttl_s: float) -> None:
    renewer = SimulatedLeaseRenewer(ttl_s=ttl_s)
    record = renewer.add_leases("a", reacquire=False)
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, frozen())
    # The client subtracts 2 % for clock drift, and a small safety margin.
    expires_at = 0.98 * ttl_s - min(0.25, ttl_s / 20)

    renewer.advance_to(expires_at - 0.001)
    assert record.is_valid(renewer.runner.now)
    assert renewer.event_times(Lost) == []
    assert not record.is_valid(renewer.started_at + expires_at + 1e-6)

    renewer.advance_to(expires_at + 0.001)
    assert renewer.event_times(Lost) == [pytest.approx(expires_at, abs=1e-3)]
    assert record.state(renewer.runner.now) is LeaseState.LOST
    assert record.lost_reason


def test_renewal_response_after_expiry_does_not_revive_lease() -> None:
    """The lease expires at 5.63 s, while the response to its renewal is still in transit."""
    renewer = SimulatedLeaseRenewer(ttl_s=6.0)
    record = renewer.add_leases("a", reacquire=False)
    serve = master(term=7).serve

    assert serve is not None

    slow_master = replace(
        master(term=7),
        serve=lambda behavior, request, now: replace(serve(behavior, request, now), after_s=0.4),
    )
    for role in ("secondary", "tertiary"):
        renewer.triad.set_behavior(role, down())
    renewer.triad.set_behavior("primary", down())
    renewer.advance_to(5.3)
    renewer.triad.set_behavior("primary", slow_master)
    # Stop the expiry loop, as if it were delayed, so that the response is handled first.
    renewer.runner.close(renewer.tasks[1])
    renewer.advance_to(8.0)
    assert len(renewer.event_times(Lost)) == 1
    assert not record.is_valid(renewer.runner.now)


@pytest.mark.parametrize("ttl_s", [6.0, 180.0])
def test_dropped_renewal_batch_is_halved(ttl_s: float) -> None:
    """As with a path MTU problem, only small batches get through to the master (node 0)."""
    renewer = SimulatedLeaseRenewer(ttl_s=ttl_s, random=0.5)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25, ttl_s=ttl_s))
    renewer.add_leases(*(f"id-{number}" for number in range(40)))
    renewer.advance_to(0.6 * ttl_s)
    batch_sizes = [
        len(lease_ids_of(request))
        for _, request in renewer.requests_of_kind("renewals")
        if request.node == 0
    ]

    assert batch_sizes == [40, 20, 20]

    renewer.advance_to(50 * ttl_s)
    assert renewer.event_times(Lost) == []
    assert all(record.phase is LeasePhase.HELD for record in renewer.leases._records.values())

    # The full size is retried, but at growing intervals.
    batch_sizes = [
        len(lease_ids_of(request))
        for _, request in renewer.requests_of_kind("renewals")
        if request.node == 0
    ]
    assert 3 <= batch_sizes.count(40) <= 5


def test_many_leases_survive_network_that_drops_large_batches() -> None:
    """The batch must shrink quickly: halving it after each timeout would outlast the TTL."""
    renewer = SimulatedLeaseRenewer(ttl_s=12.0)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(12, ttl_s=12.0))
    renewer.add_leases(*(f"id-{number}" for number in range(180)))
    renewer.advance_to(13.0)
    assert renewer.event_times(Lost) == []


def test_renewal_batch_grows_again_after_network_recovers() -> None:
    """Batches of more than 25 IDs are dropped for 100 s. Later, all 40 share a request again."""
    renewer = SimulatedLeaseRenewer(random=0.5)
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25))
    renewer.add_leases(*(f"id-{number}" for number in range(40)))
    renewer.triad.set_behavior_at(100.0, "primary", master(term=7))
    renewer.advance_to(1000.0)
    batch_sizes = [
        len(lease_ids_of(request)) for _, request in renewer.requests_of_kind("renewals")
    ]

    assert batch_sizes[-5:] == [40] * 5


def test_checkins_complete_when_network_drops_large_batches() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.triad.set_behavior("primary", master_dropping_batches_over(25))
    for number in range(100):
        renewer.leases.queue_checkin(f"id-{number}", now=renewer.runner.now)
    renewer.advance_to(10.0)
    assert renewer.leases.pending_checkins == {}


@pytest.mark.parametrize("random", [0.0, 1.0])
@pytest.mark.parametrize("rtt_s, ttl_s", [(0.6, 3.0), (0.3, 2.0), (0.6, 6.0), (0.9, 12.0)])
def test_lease_survives_high_latency(rtt_s: float, ttl_s: float, random: float) -> None:
    """Connect and response timeouts must adapt to the round-trip time."""
    renewer = SimulatedLeaseRenewer(ttl_s=ttl_s, random=random)
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", high_latency_master(rtt_s, ttl_s=ttl_s))
    renewer.advance_to(20 * ttl_s)

    assert record.is_valid(renewer.runner.now)
    assert renewer.event_times(Lost) == []
    # Once the round trip is measured, slow responses no longer count as overdue.
    assert len(renewer.event_times(Suspect)) <= 1


def test_make_all_due_renews_all_leases_immediately() -> None:
    """The client does this when the computer wakes from sleep."""
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a", "b")
    renewer.advance_to(10.0)
    renewer.leases.make_all_due(renewer.runner.now)
    renewer.advance_to(10.1)

    assert [
        (at, lease_ids_of(request)) for at, request in renewer.requests_of_kind("renewals")
    ] == [(10.0, ("a", "b"))]


# --- Reclaiming leases that the master does not know ---


def test_lease_unknown_to_master_is_reclaimed_immediately() -> None:
    """When the master rejects a renewal, the client requests the same seat again (a reclaim).

    The renewal is sent at 54 s, and a round trip takes 1 ms. The lease is invalid while reclaiming.
    """
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", master_responding(renewals=all_leases_unknown))

    renewer.advance_to(54.0)
    assert record.is_valid(renewer.runner.now)

    renewer.advance_to(54.0015)
    assert record.phase == LeasePhase.CLAIMING
    assert record.is_valid(renewer.runner.now) is False

    renewer.advance_to(55.0)
    (at, claim), *later_claims = renewer.requests_of_kind("claim")
    assert at == 54.001
    assert later_claims == []
    assert claim.request.target == "/v1/checkouts/a"
    # 42 is the original grant's sequence number. Getting it back proves nobody else had the seat.
    assert json.loads(claim.request.body)["reclaim"]["seq"] == 42
    assert [event for _, event in renewer.events] == [
        Reacquired(lease_id="a", grant=record.grant, same_seat=True)
    ]
    assert record.is_valid(renewer.runner.now)


@pytest.mark.parametrize("changes", [{"seq": 43}, {"cluster": "new"}])
def test_reclaim_with_new_seq_or_cluster_is_not_same_seat(changes: dict[str, Any]) -> None:
    """A grant is identified by its cluster and its sequence number (the fencing token)."""
    renewer = SimulatedLeaseRenewer()
    # The new grant differs in one of them: its seq is 43, or the lease had another cluster ID.
    renewer.add_leases("a", seq=42, cluster=changes.get("cluster", CLUSTER_ID))
    renewer.triad.set_behavior(
        "primary",
        master_responding(
            renewals=all_leases_unknown,
            claim=lambda _request: grant_body("a", seq=changes.get("seq", 42)),
        ),
    )
    # The first renewal, at 54 s, triggers the reclaim.
    renewer.advance_to(55.0)
    assert [event.same_seat for _, event in renewer.events if isinstance(event, Reacquired)] == [
        False
    ]


@pytest.mark.parametrize("reacquire", [True, False])
def test_denied_reclaim_loses_lease_and_retries_only_with_reacquire(*, reacquire: bool) -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a", reacquire=reacquire)
    renewer.triad.set_behavior(
        "primary",
        master_responding(
            renewals=all_leases_unknown, claim=problem_body("seats-taken", detail="All taken.")
        ),
    )

    renewer.advance_to(80.0)
    assert [event for _, event in renewer.events] == [Lost(lease_id="a", reason="All taken.")]
    assert record.lost_reason == "All taken."

    claim_times = [at for at, _ in renewer.requests_of_kind("claim")]
    # The first attempt follows the renewal at 54 s. Retries are 5 s apart.
    assert len(claim_times) == (6 if reacquire else 1)
    assert all(later - earlier >= 5.0 for earlier, later in pairwise(claim_times))

    # A seat becomes free.
    renewer.triad.set_behavior("primary", master_responding(renewals=all_leases_unknown))
    renewer.advance_to(90.0)
    assert len(renewer.event_times(Reacquired)) == (1 if reacquire else 0)


def test_lease_is_lost_when_reclaim_times_out() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")

    def reject_and_freeze_nodes(request: PendingRequest) -> dict[str, Any]:
        for role in ("primary", "secondary", "tertiary"):
            renewer.runner.call_later(0.0, partial(renewer.triad.set_behavior, role, frozen()))
        return all_leases_unknown(request)

    renewer.triad.set_behavior("primary", master_responding(renewals=reject_and_freeze_nodes))
    renewer.advance_to(70.0)

    # The reclaim follows the renewal at 54 s, and times out after 5 s.
    assert renewer.event_times(Lost) == [pytest.approx(59.001)]


def test_timed_out_reclaim_is_checked_in_when_reacquire_is_off() -> None:
    """The master may have granted the seat, which would otherwise stay taken for its whole TTL."""
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a", reacquire=False)
    base_master = master_responding(renewals=all_leases_unknown)
    serve = base_master.serve

    assert serve is not None

    slow_master = replace(
        base_master,
        serve=lambda behavior, request, now: (
            replace(serve(behavior, request, now), after_s=100.0)
            if request_kind(request) == "claim"
            else serve(behavior, request, now)
        ),
    )
    renewer.triad.set_behavior("primary", slow_master)
    renewer.advance_to(70.0)
    assert renewer.event_times(Lost) != []
    assert {lease_ids_of(request) for _, request in renewer.requests_of_kind("return")} == {("a",)}


def test_reclaim_with_wrong_nonce_loses_lease_and_checks_in() -> None:
    """After a rejected renewal, the client requests its seat again (a reclaim).

    A grant that does not echo the request's nonce may be a replay, so it is released, not used.
    """
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    invalid_grant = {"status": 201, **grant_body("a"), "nonce": "another"}
    renewer.triad.set_behavior(
        "primary", master_responding(renewals=all_leases_unknown, claim=invalid_grant)
    )
    renewer.advance_to(100.0)

    assert not record.is_valid(renewer.runner.now)
    assert renewer.event_times(Reacquired) == []
    assert len(renewer.event_times(Lost)) == 1
    assert "nonce must be" in record.lost_reason
    assert [lease_ids_of(request) for _, request in renewer.requests_of_kind("return")] == [("a",)]


def test_reclaim_is_not_retried_after_id_returned_error() -> None:
    """The "id-returned" error is final: it means that an administrator removed the seat.

    The client gets it when it requests the seat again (a reclaim) after a rejected renewal.
    """
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary", master_responding(renewals=all_leases_unknown, claim=problem_body("id-returned"))
    )
    renewer.advance_to(300.0)

    assert len(renewer.requests_of_kind("claim")) == 1
    assert len(renewer.event_times(Lost)) == 1


@pytest.mark.parametrize(
    "problem", ["overloaded", "electing", "no-quorum", "bad-request", "a-problem-of-2031"]
)
def test_renewal_error_other_than_lease_unknown_keeps_lease(problem: str) -> None:
    """The lease is overdue for renewal (suspect), but stays valid until it expires."""
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary",
        master_responding(
            renewals=lambda request: {
                "results": dict.fromkeys(lease_ids_of(request), problem_body(problem))
            }
        ),
    )
    renewer.advance_to(100.0)

    assert record.phase is LeasePhase.SUSPECT
    assert renewer.requests_of_kind("claim") == []


def test_expired_lease_is_reacquired_after_outage() -> None:
    renewer = SimulatedLeaseRenewer(ttl_s=6.0)
    record = renewer.add_leases("a")
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, down())

    renewer.advance_to(60.0)
    assert len(renewer.event_times(Lost)) == 1

    renewer.triad.set_behavior("primary", replace(master(term=9), ttl_s=6.0))
    renewer.advance_to(63.0)
    assert len(renewer.event_times(Reacquired)) == 1
    assert record.is_valid(renewer.runner.now)


def test_expired_lease_is_reacquired_on_slow_network() -> None:
    """The initial timeout is 0.5 s, a twelfth of the TTL, so retries must use a longer one."""
    renewer = SimulatedLeaseRenewer(ttl_s=6.0)
    renewer.add_leases("a")
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, down())
    renewer.advance_to(60.0)
    slow_master = replace(master(term=9), ttl_s=6.0)
    serve = slow_master.serve

    assert serve is not None

    renewer.triad.set_behavior(
        "primary",
        replace(
            slow_master,
            serve=lambda behavior, request, now: replace(
                serve(behavior, request, now), after_s=0.8
            ),
        ),
    )
    renewer.advance_to(66.0)
    assert len(renewer.event_times(Reacquired)) == 1


def test_renewal_sent_before_current_grant_is_ignored() -> None:
    """Its response is about an earlier grant. The current one was requested at ``started_at``."""
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")

    unknown_reply = RenewReply(
        sender=make_node_info(), results={"a": "lease-unknown"}, waited_s=0.0
    )
    renewer.leases.apply_renewal(("a",), renewer.started_at - 1.0, unknown_reply)

    assert record.is_valid(renewer.runner.now)

    # A stale success, with a TTL of 1 s, is ignored too.
    renewer.leases.apply_renewal(
        ("a",), renewer.started_at - 1.0, unknown_reply._replace(results={"a": 1.0})
    )
    assert record.ttl_s == 180.0

    # Within one clock tick, it is unknown which request the master handled first.
    renewer.leases.apply_renewal(("a",), renewer.started_at, unknown_reply)
    assert record.is_valid(renewer.runner.now)

    # A later renewal takes effect.
    renewer.leases.apply_renewal(("a",), renewer.started_at + 1.0, unknown_reply)
    assert record.phase is LeasePhase.CLAIMING


# --- Incomplete responses ---


@pytest.mark.parametrize("results", [{}, {"somebody-else": {"ttl_s": 180}}])
def test_lease_missing_from_response_is_retried_slowly_until_expiry(
    results: dict[str, Any],
) -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a", reacquire=False)
    renewer.triad.set_behavior(
        "primary", master_responding(renewals={"results": results, "waited_s": 0.0})
    )
    renewer.advance_to(400.0)
    times = [at for at, _ in renewer.requests_of_kind("renewals")]

    assert all(later - earlier >= 0.5 for earlier, later in pairwise(times))
    # The 180 s TTL, minus the client's safety margins.
    assert renewer.event_times(Lost) == [pytest.approx(0.98 * 180 - 0.25)]


def test_lease_missing_from_responses_does_not_affect_others() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a", reacquire=False)
    other_record = renewer.add_leases("b")
    renewer.triad.set_behavior(
        "primary",
        master_responding(
            renewals=lambda request: {
                "results": {
                    lease_id: {"ttl_s": 180}
                    for lease_id in lease_ids_of(request)
                    if lease_id == "b"
                }
            }
        ),
    )
    renewer.advance_to(400.0)

    assert [event.lease_id for _, event in renewer.events if isinstance(event, Lost)] == ["a"]
    assert other_record.is_valid(renewer.runner.now)


@pytest.mark.parametrize("ttl_s", [1e-9, 0.0, 0.001])
def test_near_zero_ttl_in_renewal_causes_no_request_storm(ttl_s: float) -> None:
    """Lease "a" expires at each renewal (about every 54 s) and is reclaimed. "b" is unaffected."""
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    other_record = renewer.add_leases("b")
    renewer.triad.set_behavior(
        "primary",
        master_responding(
            renewals=lambda request: {
                "results": {
                    lease_id: {"ttl_s": ttl_s if lease_id == "a" else 180.0}
                    for lease_id in lease_ids_of(request)
                }
            }
        ),
    )
    renewer.advance_to(120.0)

    assert len(renewer.requests_of_kind("renewals")) == 3
    assert len(renewer.requests_of_kind("claim")) == 2
    assert other_record.is_valid(renewer.runner.now)


def test_renewal_honors_retry_after_of_overloaded_master() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", overloaded(term=7, retry_after_s=10.0))
    renewer.advance_to(76.0)
    # The renewal is due at 54 s, and is then retried every 10 s.
    assert [at for at, _ in renewer.requests_of_kind("renewals")] == [54.0, 64.001, 74.002]


# --- Check-ins ---


def test_lease_returned_during_renewal_stays_returned() -> None:
    # None selects the default, successful response.
    for renewal_response in (None, all_leases_unknown):
        renewer = SimulatedLeaseRenewer()
        record = renewer.add_leases("a")
        renewer.triad.set_behavior("primary", master_responding(renewals=renewal_response))
        # The renewal is now in flight.
        renewer.advance_to(54.0)
        assert len(renewer.requests_of_kind("renewals")) == 1
        renewer.leases.remove("a")
        renewer.advance_to(60.0)
        assert record.phase is LeasePhase.RETURNED
        assert renewer.events == []
        assert renewer.requests_of_kind("claim") == []


def test_lease_returned_during_reclaim_is_checked_in_again() -> None:
    """The master may have granted the reclaim after the application's check-in."""
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior("primary", master_responding(renewals=all_leases_unknown))

    # The renewal at 54 s has been rejected, and the reclaim is in flight.
    renewer.advance_to(54.0015)
    assert len(renewer.requests_of_kind("claim")) == 1

    renewer.leases.remove("a")
    renewer.advance_to(60.0)
    assert record.phase is LeasePhase.RETURNED
    assert renewer.event_times(Reacquired) == []
    assert [lease_ids_of(request) for _, request in renewer.requests_of_kind("return")] == [("a",)]
    assert renewer.leases.list_checkout_ids() == ()


@pytest.mark.parametrize("denial", [problem_body("seats-taken"), problem_body("id-returned")])
def test_reclaim_denied_after_checkin_emits_no_event(denial: dict[str, Any]) -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary", master_responding(renewals=all_leases_unknown, claim=denial)
    )
    # The renewal at 54 s has been rejected, and the reclaim is in flight.
    renewer.advance_to(54.0015)
    renewer.leases.remove("a")
    renewer.advance_to(60.0)

    assert record.phase == LeasePhase.RETURNED
    assert renewer.events == []


@pytest.mark.parametrize(
    "first_reply",
    [
        {"status": 202, "id": "a", "position": 1, "of": 1, "poll_s": 5.0},
        problem_body("electing", may_have_acted=True),
    ],
    ids=["queued", "possibly granted"],
)
def test_reclaim_stays_pending_when_retry_is_denied(first_reply: dict[str, Any]) -> None:
    """A denied retry must not clear ``claim_pending``, which causes a check-in on close.

    The first attempt to get the seat back (``first_reply``) may have left a queue entry or a seat.
    """
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary", master_responding(renewals=all_leases_unknown, claim=first_reply)
    )
    renewer.advance_to(60.0)  # The first reclaim follows the renewal at 54 s.

    renewer.triad.set_behavior("primary", master_responding(claim=problem_body("seats-taken")))
    renewer.advance_to(100.0)

    assert record.denial == "seats-taken"
    assert record.claim_pending


def test_denied_reclaim_is_not_left_pending() -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.triad.set_behavior(
        "primary", master_responding(renewals=all_leases_unknown, claim=problem_body("seats-taken"))
    )
    renewer.advance_to(55.0)  # The reclaim follows the renewal at 54 s.

    assert record.denial == "seats-taken"
    assert not record.claim_pending


def test_removing_lease_twice_is_harmless() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    assert renewer.leases.remove("a") is not None
    assert renewer.leases.remove("a") is None


def test_garbage_collected_lease_is_checked_in() -> None:
    renewer = SimulatedLeaseRenewer()
    record = renewer.add_leases("a")
    renewer.leases.on_garbage_collected("a")

    # The finalizer only queues the ID. The renewal thread does the check-in.
    assert renewer.leases.list_checkout_ids() == ("a",)

    renewer.advance_to(1.0)
    assert record.phase is LeasePhase.RETURNED
    assert [(at, lease_ids_of(request)) for at, request in renewer.requests_of_kind("return")] == [
        (0.0, ("a",))
    ]

    # An ID that is not in the table causes no request.
    renewer.leases.on_garbage_collected("never-seen")
    renewer.advance_to(2.0)
    assert len(renewer.requests_of_kind("return")) == 1


def test_checkin_is_retried_until_master_confirms() -> None:
    renewer = SimulatedLeaseRenewer()
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, down())
    renewer.leases.queue_checkin("a", now=renewer.runner.now)

    renewer.advance_to(30.0)
    assert renewer.leases.pending_checkins

    renewer.triad.set_behavior("secondary", master(term=8))
    renewer.advance_to(34.0)
    assert not renewer.leases.pending_checkins

    request_count = len(renewer.runner.sent_requests)
    renewer.advance_to(100.0)
    assert len(renewer.runner.sent_requests) == request_count


def test_checkin_retries_stop_after_ttl_but_last_at_least_60_s() -> None:
    """By then, the server has freed the seat anyway."""
    for ttl_s, retry_period_s in ((6.0, 60.0), (180.0, 180.0)):
        renewer = SimulatedLeaseRenewer(ttl_s=ttl_s)
        # Let the lease table learn the TTL.
        renewer.add_leases("b")
        renewer.leases.remove("b")
        for role in ("primary", "secondary", "tertiary"):
            renewer.triad.set_behavior(role, down())
        renewer.leases.queue_checkin("a", now=renewer.runner.now)
        renewer.advance_to(retry_period_s - 3.0)
        assert renewer.leases.pending_checkins
        renewer.advance_to(retry_period_s + 3.0)
        assert not renewer.leases.pending_checkins


def test_checkins_are_split_into_batches_of_max_ids() -> None:
    renewer = SimulatedLeaseRenewer()
    for number in range(1500):
        renewer.leases.queue_checkin(f"lease-{number}", now=renewer.runner.now)
    renewer.advance_to(1.0)

    assert (
        sum(len(lease_ids_of(request)) for _, request in renewer.requests_of_kind("returns"))
        >= 1500
    )
    assert (
        max(len(lease_ids_of(request)) for _, request in renewer.requests_of_kind("returns"))
        == MAX_IDS
    )
    assert not renewer.leases.pending_checkins


@pytest.mark.parametrize("results", [{}, {"somebody-else": True}])
def test_checkin_missing_from_response_is_retried_with_delay(
    results: dict[str, bool],
) -> None:
    """The master responds successfully, but its ``results`` confirm neither of the two IDs."""
    renewer = SimulatedLeaseRenewer()
    # "returns" is a batch check-in, and "return" a single one.
    renewer.triad.set_behavior(
        "primary",
        master_responding(returns={"results": results}, **{"return": {"results": results}}),
    )
    renewer.leases.queue_checkin("a", now=renewer.runner.now)
    renewer.leases.queue_checkin("b", now=renewer.runner.now)
    renewer.advance_to(10.0)

    # Retries are about 2 s apart, so 10 s allow only a few requests.
    assert len(renewer.runner.sent_requests) <= 7
    assert set(renewer.leases.pending_checkins) == {"a", "b"}


def test_partly_confirmed_checkin_batch_is_retried_with_delay() -> None:
    """The master confirms one ID per request. Without the 2 s delay, there would be a burst."""
    renewer = SimulatedLeaseRenewer()
    renewer.triad.set_behavior(
        "primary",
        master_responding(returns=lambda request: {"results": {lease_ids_of(request)[0]: True}}),
    )
    for number in range(20):
        renewer.leases.queue_checkin(f"lease-{number}", now=renewer.runner.now)
    renewer.advance_to(9.0)
    assert len(renewer.requests_of_kind("returns")) == 5


def test_successful_renewal_cancels_requests_to_other_nodes() -> None:
    """The renewal loop never exits, so it cannot rely on cleanup at exit."""
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", frozen())
    renewer.triad.set_behavior("tertiary", electing(term=7))
    # By this time, the renewal is pending at all three nodes.
    renewer.triad.set_behavior_at(64.3, "secondary", master(term=8))
    renewer.advance_to(64.4)

    # None of the four background loops has a request left.
    assert [task.pending_requests for task in renewer.tasks] == [{}] * 4
    assert sorted(entry.request.node for entry in renewer.runner.cancelled_requests) == [0, 2]


# --- Borrowed seats ---


@dataclass(kw_only=True)
class StubOfflineLease:
    """Stands in for a lease on a borrowed seat."""

    record: LeaseRecord

    def release(self) -> None:
        """Do nothing, since this stub has no seat to release."""

    def abandon(self) -> None:
        """Do nothing, since this stub has no seat to abandon."""


def test_borrowed_seat_expires_without_any_request() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    # Turn the lease into one on a seat that is borrowed for a day.
    record = renewer.leases._records.pop("a")
    record.valid_until = renewer.started_at + 86400.0
    record.reacquire = False
    record.grant = replace(record.grant, borrowed_until="2030-01-02T00:00:00+00:00")
    renewer.leases.add_offline_lease("a", StubOfflineLease(record=record))

    assert [lease.state(renewer.runner.now) for lease in renewer.leases.list_all()] == [
        LeaseState.HELD
    ]

    renewer.advance_to(86500.0)
    assert renewer.events == [
        (86400.0, Lost(lease_id="a", reason="the time for which it was borrowed is over"))
    ]
    assert [lease.state(renewer.runner.now) for lease in renewer.leases.list_all()] == [
        LeaseState.LOST
    ]
    assert renewer.runner.sent_requests == []
    assert renewer.leases.remove_offline_lease("a") is not None
    assert renewer.leases.is_empty


# --- Replaced clusters ---


def test_cluster_replacement_loses_only_leases_of_old_cluster() -> None:
    renewer = SimulatedLeaseRenewer()
    old_record = renewer.add_leases("old", reacquire=False)
    new_record = renewer.add_leases("new", cluster="new")
    # The cluster counts as replaced once two nodes report the new ID.
    renewer.triad.set_known_master("secondary", term=1, cluster="new")
    renewer.triad.set_known_master("primary", term=1, cluster="new")
    renewer._wake()
    renewer.advance_to(1.0)

    assert [event for _, event in renewer.events] == [
        Lost(lease_id="old", reason="the cluster was replaced by another")
    ]
    assert old_record.is_valid(renewer.runner.now) is False
    assert new_record.is_valid(renewer.runner.now) is True


def test_lease_of_replaced_cluster_is_reacquired_as_new_seat() -> None:
    renewer = SimulatedLeaseRenewer()
    for role, behavior in (
        ("primary", master(term=1, cluster="new")),
        ("secondary", standby("primary", term=1, cluster="new")),
    ):
        renewer.triad.set_behavior(role, behavior)
    renewer.add_leases("a")
    # The cluster counts as replaced once two nodes report the new ID.
    renewer.triad.set_known_master("secondary", term=1, cluster="new")
    renewer.triad.set_known_master("primary", term=1, cluster="new")
    renewer._wake()
    renewer.advance_to(10.0)

    assert [type(event) for _, event in renewer.events] == [Lost, Reacquired]
    assert [event.same_seat for _, event in renewer.events if isinstance(event, Reacquired)] == [
        False
    ]


def test_renewal_during_election_sends_one_long_poll_per_node() -> None:
    renewer = SimulatedLeaseRenewer()
    renewer.add_leases("a")
    renewer.triad.set_behavior("primary", down())
    renewer.triad.set_behavior("secondary", electing(term=7))
    renewer.triad.set_behavior("tertiary", electing(term=7))
    # The renewal starts at 54 s, and a long poll lasts up to 30 s.
    renewer.advance_to(83.0)

    assert (
        renewer.triad.request_counts()["secondary"]
        == renewer.triad.request_counts()["tertiary"]
        == 1
    )


def test_leases_share_equal_field_values_to_save_memory() -> None:
    renewer = SimulatedLeaseRenewer()
    # float() creates a separate object for each lease.
    first, second = (renewer.add_leases(lease_id, ttl_s=float("60.5")) for lease_id in "ab")
    third = renewer.add_leases("c", ttl_s=90.5)

    assert second.grant.ttl_s is second.ttl_s is first.ttl_s
    assert second.grant.id == "b"
    assert third.grant.id == "c"
    assert third.ttl_s == 90.5
