"""The rules of ``core/server_selection.py``, with three scripted nodes.

After every test the number of requests is checked: no answer may cause a storm.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise

import pytest

from palclient.core.dispatch import send_to_master
from palclient.core.flow import FailureKind, PendingRequest, RequestFailure
from palclient.core.protocol import RenewReply, RenewRequest
from palclient.core.retry import RetryPolicy
from palclient.core.routing import MasterResponse, MasterUnavailableResult
from palclient.core.topology import NodeFailed
from palclient.errors import (
    CheckoutTimeout,
    NoQuorum,
    NoServerReachable,
    ProtocolError,
    SeatsTaken,
    TriadUnavailable,
)
from tests.support.core_factories import (
    CREATED_TRIADS,
    checkout_expecting_unavailable,
    make_triad,
)
from tests.support.simulated.runner import NO_RESPONSE, ScriptedResponse
from tests.support.simulated.scripted_triad import (
    CLUSTER_ID,
    ROLE_NAMES,
    NodeBehavior,
    ScriptedTriad,
    denying_master,
    down,
    electing,
    failing_with,
    frozen,
    get_header,
    grant_body,
    make_checkout_request,
    master,
    no_quorum,
    overloaded,
    problem_body,
    respond_with_success,
    sender_fields,
    standby,
    unrelated_service,
)

# At one address in one second: the first request, two probes, and one extra each for a hint and for
# parking again per probe period.
STORM = 8


@pytest.fixture(autouse=True)
def _no_storm() -> Iterator[None]:
    CREATED_TRIADS.clear()
    yield
    for one in CREATED_TRIADS:
        assert one.peak_request_rate() <= STORM, "\n".join(one.trace)


def after(delay_s: float) -> NodeBehavior:
    """A master of term 7 that answers after this time."""
    return master(
        7, lambda part, call, now: replace(respond_with_success(part, call, now), after_s=delay_s)
    )


def after_terms(one: ScriptedTriad, name: str) -> list[str | None]:
    """Return the After-Term of each request to a node; None if it was not parked."""
    return [get_header(call, "After-Term") for call in one.requests_to(name)]


# --- the common case ------------------------------------------------------------------------------


def test_a_known_master_is_asked_alone_and_once() -> None:
    """The common case is one request."""
    one = make_triad(standby("secondary", 8), master(8), standby("secondary", 8))
    one.set_known_master("secondary", 8)
    assert one.checkout().grant.term == 8
    assert one.request_log == [(0.0, "secondary")]
    assert get_header(one.requests_to("secondary")[0], "Prefer") is None
    assert not one.progress.may_hold_seats or one.elapsed_s == 0.001


def test_a_cold_client_asks_the_first_of_servername_alone() -> None:
    """Rule 1: with no master known, the first entry."""
    one = make_triad()
    one.checkout()
    assert one.request_log == [(0.0, "primary")]


def test_the_others_are_asked_when_the_first_is_late_by_the_stagger() -> None:
    """Rule 2: 50 ms, and parked."""
    one = make_triad(frozen(), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.request_log == [(0.0, "primary"), (0.05, "secondary")]
    assert after_terms(one, "primary") == [None]
    assert after_terms(one, "secondary") == ["0"]
    assert one.elapsed_s == 0.051


def test_a_policy_rules_the_stagger() -> None:
    """``RetryPolicy.stagger_s``."""
    one = make_triad(frozen(), master(8), policy=RetryPolicy(stagger_s=0.2))
    one.checkout()
    assert one.request_times("secondary") == [0.2]


def test_slower_attempts_are_cancelled() -> None:
    """Rule 5: the first answer of a current master ends the search."""
    one = make_triad(frozen(), electing(8), master(8))
    one.checkout()
    assert sorted(ROLE_NAMES[asked.request.node] for asked in one.runner.cancelled_requests) == [
        "primary",
        "secondary",
    ]


# --- the master is gone ---------------------------------------------------------------------------


def test_when_the_master_refuses_both_survivors_park_the_request() -> None:
    """Protocol, Parking: After-Term is the term that failed.

    The first parks it at once, the second when the first does.
    """
    one = make_triad(down(), standby("primary", 7), standby("primary", 7))
    one.set_known_master()
    one.set_behavior_at(0.4, "secondary", master(8))
    one.set_behavior_at(0.4, "tertiary", standby("secondary", 8))
    taken = one.checkout()
    assert taken.grant.term == 8
    assert one.elapsed_s == 0.401
    assert one.request_log == [(0.0, "primary"), (0.0, "secondary"), (0.05, "tertiary")]
    assert after_terms(one, "secondary") == after_terms(one, "tertiary") == ["7"]
    # Nobody could tell a node that holds the request from a dead connection.
    assert [call.is_long_poll for call in one.requests_to("secondary")] == [True]
    assert [call.is_long_poll for call in one.requests_to("primary")] == [False]
    assert one.progress.may_hold_seats


def test_beside_a_frozen_master_the_request_is_parked_at_the_others() -> None:
    """Rule 2: a late master counts as failed, so the others do not send the client back to it."""
    one = make_triad(frozen())
    one.set_known_master()
    one.set_behavior_at(0.4, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.request_log == [(0.0, "primary"), (0.05, "secondary"), (0.1, "tertiary")]
    assert after_terms(one, "secondary") == ["7"]
    assert one.elapsed_s == 0.401


@pytest.mark.parametrize(
    "part, asked",
    [(master(8), ["primary", "secondary"]), (standby("tertiary", 8), list(ROLE_NAMES))],
    ids=["successor", "follower"],
)
def test_after_the_election_only_the_new_master_is_asked(
    part: NodeBehavior, asked: list[str]
) -> None:
    one = make_triad(down(), part, master(8) if len(asked) > 2 else standby("secondary", 8))
    one.set_known_master()
    one.checkout()
    assert [name for _, name in one.request_log] == asked


def test_after_a_failure_the_next_node_is_asked_at_once() -> None:
    """Rule 2: two nodes that refuse cost no time."""
    one = make_triad(down(), down(), master(8))
    one.checkout()
    assert one.request_log == [(0.0, "primary"), (0.0, "secondary"), (0.0, "tertiary")]


def test_every_node_is_asked_within_two_staggers() -> None:
    """A claim has no more time than that."""
    one = make_triad(frozen(), frozen(), frozen())
    checkout_expecting_unavailable(one, timeout_s=0.1)
    assert one.request_log == [(0.0, "primary"), (0.05, "secondary"), (0.0625, "tertiary")]


@pytest.mark.parametrize(
    "part", [no_quorum(7, parks_requests=False), electing(7, parks_requests=False)]
)
def test_when_the_master_has_stepped_down_the_others_park_the_request(
    part: NodeBehavior,
) -> None:
    """Protocol, Parking: that term has failed, though its followers do not know it yet."""
    one = make_triad(part, standby("primary", 7), standby("primary", 7))
    one.set_known_master()
    one.set_behavior_at(0.4, "secondary", master(8))
    taken = one.checkout()
    assert taken.grant.term == 8
    assert one.elapsed_s == 0.401
    assert after_terms(one, "secondary") == after_terms(one, "tertiary") == ["7"]


def test_a_master_that_regains_its_quorum_serves_parked_requests() -> None:
    """E5: it may serve again in the same term."""
    one = make_triad(no_quorum(7), standby("primary", 7), standby("primary", 7))
    one.set_known_master()
    one.set_behavior_at(0.4, "primary", master(7))
    taken = one.checkout()
    assert taken.grant.term == 7
    assert one.elapsed_s == 0.401
    assert after_terms(one, "primary") == [None, "6"]


def test_an_attempt_at_a_frozen_master_ends_after_t_and_is_repeated_at_a_pace() -> None:
    """T grows while no ttl is known; at most one probe in 0.5 s."""
    one = make_triad(frozen(), electing(7), electing(7))
    one.set_known_master()
    checkout_expecting_unavailable(one, timeout_s=9.0)
    times = one.request_times("primary")
    assert times[:2] == [0.0, 1.8]
    assert all(later - earlier >= 0.5 for earlier, later in pairwise(times))
    first, second, third = one.requests_to("primary")[:3]
    assert first.connect_deadline == one.started_at + 1.2
    assert first.response_deadline == one.started_at + 1.3
    # 3 s, and what is left of 5 s.
    assert second.response_deadline == pytest.approx(one.started_at + 4.8)
    assert third.response_deadline == one.started_at + 9.0


def test_the_time_of_an_attempt_follows_the_ttl() -> None:
    """T = min(5 s, ttl/12)."""
    one = ScriptedTriad(ttl_s=36.0)
    one.checkout()
    call = one.requests_to("primary")[0]
    assert call.connect_deadline == one.started_at + 1.2
    assert call.response_deadline == one.started_at + 3


@pytest.mark.parametrize("ttl_s", [None, 12.0, 180.0])
def test_an_attempt_survives_a_lost_syn(ttl_s: float | None) -> None:
    """RFC 6298: it is repeated after 1 s. Meanwhile the others are asked as usual."""
    one = ScriptedTriad(ttl_s=ttl_s)
    one.set_behavior("primary", after(1.05))
    assert one.checkout().grant.term == 7
    assert one.elapsed_s == 1.05
    assert one.request_times("primary") == [0.0]
    assert one.request_times("secondary")[0] == 0.05
    assert one.requests_to("primary")[0].connect_deadline - one.started_at > 1.1


def test_on_a_slow_network_only_the_known_master_is_asked() -> None:
    """The round trip was measured, so an answer after that time is not late."""
    one = ScriptedTriad()
    one.set_behavior("primary", after(0.6))
    one.checkout()
    assert one.tracker.topology.round_trip_s == pytest.approx(0.6)
    before = one.request_counts()
    one.checkout()
    assert one.request_counts() - before == {"primary": 1}
    assert one.requests_to("primary")[-1].response_deadline >= one.runner.now + 1.2


def test_a_slow_master_answers_the_second_attempt() -> None:
    """An attempt that was too short is followed by a longer one."""
    one = make_triad(after(2.0), standby("primary", 7), standby("primary", 7))
    assert one.checkout(timeout_s=10.0).grant.term == 7
    assert one.request_times("primary") == [0.0, 1.8]
    assert one.elapsed_s == pytest.approx(3.8, abs=0.01)


def test_a_parked_request_is_not_reported_as_a_silent_node() -> None:
    """api, Errors: the protocol allows a node that parks a request not to answer."""
    one = make_triad(frozen(), electing(7), electing(7))
    last = {
        probe.endpoint.port: probe.detail
        for probe in checkout_expecting_unavailable(one, timeout_s=4.0).probes
    }
    assert last == {
        27000: "no answer",
        27001: "held the request: no answer",
        27002: "held the request: no answer",
    }


def test_the_interval_of_probes_grows_to_two_seconds() -> None:
    """``RetryPolicy``: exponential from 0.5 s to 2 s, with jitter on top."""
    one = make_triad(down(), down(), down())
    checkout_expecting_unavailable(one, timeout_s=10.0)
    assert one.request_times("primary") == [0.0, 0.5, 1.5, 3.5, 5.5, 7.5, 9.5]
    jittered = make_triad(down(), down(), down(), random=1.0)
    checkout_expecting_unavailable(jittered, timeout_s=10.0)
    assert jittered.request_times("primary")[1] == 0.625


def test_a_node_that_answers_again_parks_the_request() -> None:
    """Rule 4."""
    one = make_triad(down(), down(), electing(7))
    one.set_behavior_at(1.0, "secondary", electing(7))
    checkout_expecting_unavailable(one, timeout_s=4.0)
    assert one.request_times("secondary") == [0.0, 0.5, 1.5, 1.501]
    assert after_terms(one, "secondary") == ["0", None, None, "0"]


def test_a_silent_node_is_asked_again_without_parking() -> None:
    """Rule 4: otherwise a parked request looks the same as a dead node."""
    one = make_triad(down(), down(), electing(7))
    checkout_expecting_unavailable(one, timeout_s=4.0)
    assert after_terms(one, "secondary")[0] == "0"
    assert set(after_terms(one, "secondary")[1:]) == {None}


def test_after_a_failure_the_next_request_begins_where_it_can_be_parked() -> None:
    """The master of term 7 failed, so it is asked last, and not alone."""
    one = make_triad(electing(7), electing(7), electing(7))
    one.set_known_master()
    one.tracker.update(NodeFailed(node=0, term=7))
    one.set_behavior_at(0.3, "secondary", master(8))
    one.checkout()
    assert one.request_log == [
        (0.0, "secondary"),
        (0.05, "tertiary"),
        (0.1, "primary"),
        (0.101, "primary"),
    ]
    assert after_terms(one, "secondary") == ["7"]
    assert after_terms(one, "primary") == [None, "7"], (
        "it has answered before it may hold the request"
    )


def test_a_master_is_found_again_after_a_short_network_failure() -> None:
    """A firewall dropped one request. Parked at the master, the next would get no answer."""
    one = make_triad(frozen(), standby("primary", 7), standby("primary", 7))
    one.set_known_master()
    one.tracker.update(NodeFailed(node=0, term=7))
    one.set_behavior_at(0.5, "primary", master(7))
    assert one.checkout(timeout_s=2.8).grant.term == 7
    assert one.elapsed_s < 2
    assert set(after_terms(one, "primary")) == {None}


def test_a_failure_of_the_master_is_known_to_all_requests() -> None:
    """What is known of the triad is a value, and observations change it."""
    one = make_triad(down(), electing(7), electing(7))
    one.set_known_master()
    checkout_expecting_unavailable(one, timeout_s=2.0)
    assert one.tracker.topology.master is None
    assert one.tracker.topology.failed_term == 7


# --- hints ----------------------------------------------------------------------------------------


def test_a_hint_of_a_new_term_is_followed_at_once() -> None:
    """Rule 3."""
    one = make_triad(standby("secondary", 8), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.request_log == [(0.0, "primary"), (0.001, "secondary")]
    assert after_terms(one, "secondary") == [None]


def test_hints_in_a_circle_are_followed_once_per_round() -> None:
    """Protocol: at most once per node and round."""
    one = make_triad(
        standby("secondary", 8, parks_requests=False),
        standby("primary", 8, parks_requests=False),
        standby("primary", 8, parks_requests=False),
    )
    checkout_expecting_unavailable(one, timeout_s=3.0)
    assert one.request_log[:3] == [(0.0, "primary"), (0.001, "secondary"), (0.002, "primary")]
    assert one.peak_request_rate() <= 6


def test_no_hint_is_followed_to_a_node_that_parks_the_request() -> None:
    """Rule 3: that node will answer."""
    one = make_triad(down(), electing(7), electing(7))
    one.set_known_master()
    one.set_behavior_at(0.4, "tertiary", standby("secondary", 8))
    one.set_behavior_at(0.5, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.request_times("secondary") == [0.0]


def test_a_hint_to_a_node_that_parks_the_request_does_not_make_it_master() -> None:
    """It parks the request again after the first was parked to the end."""
    one = make_triad(down(), electing(7), electing(7))
    one.set_known_master()
    one.set_behavior_at(0.4, "tertiary", standby("secondary", 8))
    checkout_expecting_unavailable(one)
    assert after_terms(one, "secondary") == ["7", "7"]


def test_a_hint_to_a_master_that_failed_parks_the_request_again_with_a_higher_after_term() -> None:
    """A cold client learns the failed term from a follower, and parks for the next one."""
    one = make_triad(frozen())
    one.set_behavior_at(0.4, "secondary", master(8))
    one.set_behavior_at(0.4, "tertiary", standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert after_terms(one, "secondary") == ["0", "7"]
    assert after_terms(one, "tertiary") == ["7"]
    assert one.request_times("primary") == [0.0]
    assert one.elapsed_s == 0.401


def test_a_hint_to_a_master_that_refused_is_not_followed() -> None:
    """The same for one that is down."""
    one = make_triad(down())
    one.set_behavior_at(0.3, "secondary", master(8))
    one.checkout()
    assert after_terms(one, "secondary") == ["0", "7"]
    assert one.request_times("primary") == [0.0]


def test_hints_with_growing_terms_cause_no_storm() -> None:
    """Protocol: a client keeps its own intervals."""
    one = make_triad(down())
    terms = iter(range(8, 100_000))

    def boasts(_part: NodeBehavior, _call: PendingRequest, _now: float) -> ScriptedResponse:
        body = {
            **sender_fields(term=next(terms), role="secondary"),
            **problem_body("not-master", master="primary"),
        }
        return ScriptedResponse(status=421, body=body)

    one.set_behavior("secondary", master(8, boasts))
    one.set_behavior("tertiary", master(8, boasts))
    checkout_expecting_unavailable(one, timeout_s=5.0)
    assert one.peak_request_rate() <= STORM


def test_after_a_hint_to_an_unknown_role_all_others_are_asked() -> None:
    """Protocol, Identity: the n-th entry has the n-th role until a node reports another."""
    one = make_triad(standby("nobody", 8), master(8), electing(8))
    assert one.checkout().grant.term == 8
    assert one.request_log == [
        (0.0, "primary"),
        (0.001, "primary"),
        (0.001, "secondary"),
        (0.002, "tertiary"),
    ]
    assert after_terms(one, "primary") == [None, "0"]


# --- refusals -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "part",
    [
        no_quorum(7, parks_requests=False),
        electing(7, parks_requests=False),
        standby(None, 7, parks_requests=False),
    ],
)
def test_nodes_that_do_not_park_requests_are_asked_at_intervals(part: NodeBehavior) -> None:
    """An answer before the end of the parking time causes no immediate request."""
    one = make_triad(part, part, part)
    checkout_expecting_unavailable(one, timeout_s=5.0)
    assert one.peak_request_rate() <= 5
    assert all(
        later - earlier >= 0.499 for earlier, later in pairwise(one.request_times("tertiary")[1:])
    )


def test_a_request_that_was_parked_to_the_end_is_parked_again_at_once() -> None:
    """Rule 4: that causes no storm."""
    one = make_triad(down(), electing(7), electing(7))
    checkout_expecting_unavailable(one, timeout_s=35.0)
    assert one.request_times("secondary") == [0.0, 30.001]


def test_after_a_dead_idle_connection_the_next_attempt_begins_at_once() -> None:
    """A firewall lost its table: new connections work, so a pause would only delay the seat."""
    one = make_triad(frozen(), standby("primary", 7), standby("primary", 7))
    one.set_known_master()
    one.runner.has_idle_connection.add(0)
    one.set_behavior_at(0.1, "primary", master(7))
    one.checkout()
    assert one.request_times("primary") == [0.0, 1.3]


def test_a_master_that_lost_its_term_causes_no_storm() -> None:
    """It was restarted without its state, so its term is lower than before."""
    one = make_triad(no_quorum(0, parks_requests=False), electing(7), electing(7))
    one.set_known_master()
    checkout_expecting_unavailable(one, timeout_s=5.0)
    assert one.peak_request_rate() <= STORM
    assert one.tracker.topology.master is None


def test_only_the_overloaded_master_is_asked_again() -> None:
    """Protocol, Problems: after ``retry_after_s``; overload causes no failover."""
    one = make_triad(overloaded(7, 2.0))
    one.set_known_master()
    one.set_behavior_at(1.0, "primary", master(7))
    one.checkout()
    assert one.request_log == [(0.0, "primary"), (2.001, "primary")]
    jittered = make_triad(overloaded(7, 2.0), random=1.0)
    jittered.set_known_master()
    jittered.set_behavior_at(1.0, "primary", master(7))
    jittered.checkout()
    assert jittered.request_times("primary") == [0.0, 2.501]


def test_an_overloaded_node_without_retry_after_is_asked_at_the_usual_interval() -> None:
    """Also with a ``retry_after_s`` of 0."""
    one = make_triad(overloaded(7, 0.0))
    one.set_known_master()
    checkout_expecting_unavailable(one, timeout_s=3.0)
    assert one.request_times("primary")[:3] == [0.0, 0.501, 1.002]
    assert one.request_counts() == {"primary": 6}


def test_an_overloaded_follower_does_not_keep_a_client_from_the_master() -> None:
    """A node reports overload before it checks whether it is master: the others are asked."""
    one = make_triad(overloaded(8, 3.0), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.elapsed_s < 0.1


def test_a_hint_does_not_shorten_retry_after() -> None:
    """The other nodes name the overloaded master."""
    one = make_triad(overloaded(7, 2.0))
    one.set_behavior_at(1.0, "primary", master(7))
    one.checkout()
    assert one.request_times("primary") == [0.0, 2.001]
    assert one.request_counts()["secondary"] + one.request_counts()["tertiary"] <= 2 + 8


def test_a_master_that_stays_overloaded_is_a_timeout_and_no_lack_of_quorum() -> None:
    """api.md: NoQuorum is for nodes none of which may serve."""
    one = make_triad(overloaded(7, 1.0))
    one.set_known_master()
    error = checkout_expecting_unavailable(one, timeout_s=3.0)
    assert isinstance(error, CheckoutTimeout)
    assert "overloaded" in str(error)


def test_after_a_denial_no_other_node_is_asked() -> None:
    """G6: all nodes share one pool."""
    one = make_triad(denying_master(7, "seats-taken"), master(8))
    with pytest.raises(SeatsTaken):
        one.checkout()
    assert one.request_log == [(0.0, "primary")]


def test_an_unknown_problem_with_status_500_is_no_answer_of_a_master() -> None:
    """A 500 of an unknown name comes from a node that failed, not from a pool that is empty."""
    one = make_triad(denying_master(7, "boiler-exploded"), master(8))
    assert one.checkout().grant.term == 8


def test_an_invalid_request_is_reported_by_the_first_node() -> None:
    """Protocol, Problems: the other nodes would report the same."""
    one = make_triad(denying_master(7, "bad-request"), master(8))
    with pytest.raises(ProtocolError, match="bad-request"):
        one.checkout()
    assert one.request_log == [(0.0, "primary")]


# --- who may be believed --------------------------------------------------------------------------


def test_a_grant_of_a_lower_term_is_ignored() -> None:
    """Protocol, Identity: the seat may have been taken."""
    one = make_triad(master(6), standby("tertiary", 7), electing(7))
    one.set_known_master("secondary", 7)
    error = checkout_expecting_unavailable(one, timeout_s=3.0)
    assert any(probe.outcome == "stale master" for probe in error.probes)
    assert one.progress.may_hold_seats
    assert one.peak_request_rate() <= STORM


def test_of_two_masters_in_one_term_neither_is_used() -> None:
    """Protocol, Identity."""
    one = make_triad(frozen(), master(7), standby("secondary", 7))
    one.set_known_master("primary", 7)
    error = checkout_expecting_unavailable(one, timeout_s=3.0)
    assert one.tracker.topology.disputed_term == 7
    assert "stale master" in str(error)
    assert one.peak_request_rate() <= STORM


def test_a_dispute_is_settled_by_a_higher_term() -> None:
    """Protocol, Identity."""
    one = make_triad(frozen(), master(7), standby("secondary", 7))
    one.set_known_master("primary", 7)
    one.set_behavior_at(1.0, "secondary", master(8))
    assert one.checkout().grant.term == 8


def test_a_node_of_another_cluster_is_ignored() -> None:
    """Protocol, Identity: one node alone proves nothing."""
    one = make_triad(master(99, cluster="other"), master(8), standby("secondary", 8))
    one.set_known_master("secondary", 7)
    one.set_behavior("secondary", down())
    one.set_behavior_at(1.0, "secondary", master(8))
    assert one.checkout().grant.cluster == CLUSTER_ID
    assert one.tracker.topology.term == 8


def test_problems_of_a_foreign_node_are_ignored() -> None:
    """Protocol, Identity: it belongs to another cluster."""
    one = make_triad(
        denying_master(99, "bad-request", cluster="other"), master(8), standby("secondary", 8)
    )
    one.set_known_master("secondary", 7)
    one.set_behavior("secondary", down())
    one.set_behavior_at(0.6, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.runner.discarded_connections == {0}


def test_two_nodes_of_another_cluster_replace_the_triad() -> None:
    """Protocol, Identity: all knowledge is forgotten, the height of the terms too."""
    one = make_triad(
        master(3, cluster="new"),
        standby("primary", 3, cluster="new"),
        standby("primary", 3, cluster="new"),
    )
    one.set_known_master("primary", 100)
    taken = one.checkout()
    assert taken.grant.cluster == "new"
    assert taken.grant.term == 3
    assert one.tracker.topology.generation == 1
    assert one.elapsed_s < 1.0


def test_a_replaced_triad_gets_no_after_term_of_the_old_one() -> None:
    """Terms compare within one cluster; requests parked in the old one are cancelled."""
    one = make_triad(
        down(),
        standby(None, 3, parks_requests=False, cluster="new"),
        standby(None, 3, parks_requests=False, cluster="new"),
    )
    one.set_known_master("primary", 100)
    one.set_behavior_at(0.2, "secondary", replace(electing(3), cluster="new"))
    one.set_behavior_at(0.2, "tertiary", replace(electing(3), cluster="new"))
    one.set_behavior_at(1.5, "secondary", master(4, cluster="new"))
    assert one.checkout().grant.term == 4
    assert one.elapsed_s == 1.501
    assert after_terms(one, "secondary") == ["100", "0", "0"]


def test_of_a_single_server_one_answer_replaces_the_cluster() -> None:
    """There is no second node to ask."""
    one = make_triad(master(1, cluster="new"), servers="27000@lic1")
    one.set_known_master("primary", 100)
    assert one.checkout().grant.cluster == "new"


@pytest.mark.parametrize(
    "body", [b"", b"<html></html>", b"[]", b'{"node": 1}', b"\xff\xfe\x00", b'{"results": {}}']
)
def test_a_reply_of_a_foreign_server_counts_as_no_answer(body: bytes) -> None:
    """Protocol: a reply without node, cluster and term counts as no answer."""
    one = make_triad(unrelated_service(body), master(8))
    assert one.checkout().grant.term == 8
    assert one.progress.may_hold_seats


@pytest.mark.parametrize("outcome", [o for o in FailureKind if o is not FailureKind.NOT_OURS])
def test_every_way_of_not_answering_leads_to_the_next_node(outcome: FailureKind) -> None:
    """Protocol, Problems, last row."""
    one = make_triad(
        failing_with(
            outcome, sent=outcome.value in ("reset", "cut short", "not HTTP", "timed out")
        ),
        master(8),
    )
    assert one.checkout().grant.term == 8
    assert one.elapsed_s < 0.01


# --- ends -----------------------------------------------------------------------------------------


def test_the_error_without_any_answer_lists_every_server() -> None:
    """api.md: NoServerReachable."""
    one = make_triad(down(), failing_with(FailureKind.NAME_UNKNOWN, sent=False), frozen())
    error = checkout_expecting_unavailable(one)
    assert isinstance(error, NoServerReachable)
    for text in (
        "27000@lic1: refused",
        "27001@lic2: name unknown",
        "27002@lic3: timed out",
        "asked 7 times",
    ):
        assert text in str(error)
    assert one.elapsed_s == 10.0
    assert error.code == -15
    assert {probe.endpoint.host for probe in error.probes} == {"lic1", "lic2", "lic3"}
    assert not any(probe.answered for probe in error.probes)


def test_a_request_that_was_never_sent_leaves_no_seat_taken() -> None:
    """Protocol: then there is nothing to give up."""
    one = make_triad(down(), failing_with(FailureKind.UNREACHABLE, sent=False), down())
    checkout_expecting_unavailable(one)
    assert not one.progress.may_hold_seats


@pytest.mark.parametrize(
    "outcome", [FailureKind.RESET, FailureKind.CUT_SHORT, FailureKind.TIMED_OUT]
)
def test_a_request_that_left_without_an_answer_may_have_taken_a_seat(outcome: FailureKind) -> None:
    """Protocol: bytes were sent, and no whole answer came."""
    one = make_triad(down(), failing_with(outcome, sent=True), down())
    checkout_expecting_unavailable(one)
    assert one.progress.may_hold_seats


def test_a_refusal_may_say_that_the_seat_can_still_be_granted() -> None:
    """Protocol: the next master may have a record that a deposed one wrote before it refused."""
    deposed = NodeBehavior(
        term=7,
        rejection=problem_body("electing", master=None, may_have_acted=True),
        parks_requests=False,
    )
    one = make_triad(deposed, electing(7), electing(7))
    with pytest.raises(TriadUnavailable):
        one.checkout(timeout_s=0.0)
    assert one.progress.may_hold_seats


def test_when_no_node_may_serve_the_error_is_no_quorum() -> None:
    """api.md: some answered, none serves."""
    one = make_triad(down(), no_quorum(7), down())
    error = checkout_expecting_unavailable(one)
    assert isinstance(error, NoQuorum)
    assert "27001@lic2: no-quorum" in str(error)
    assert "27000@lic1: refused" in str(error)
    assert error.code == -97


def test_a_parked_request_is_answered_before_the_deadline() -> None:
    """Otherwise a node without a quorum looks the same as a dead one."""
    for known in (False, True):
        one = make_triad(down(), no_quorum(7), down())
        if known:
            one.set_known_master()
        assert isinstance(checkout_expecting_unavailable(one, timeout_s=5.0), NoQuorum)


@pytest.mark.parametrize("known", [False, True])
def test_a_master_that_is_silent_to_this_client_alone_is_a_timeout(
    known: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    """api.md: a serving master is silent; its followers still name it."""
    one = make_triad(frozen())
    if known:
        one.set_known_master()
    error = checkout_expecting_unavailable(one)
    assert isinstance(error, CheckoutTimeout)
    assert error.code == -7
    assert one.elapsed_s == 10.0


def test_a_frozen_master_and_one_node_alone_is_no_quorum() -> None:
    """T1: the survivor reports that it has no quorum."""
    one = make_triad(frozen(), no_quorum(7), down())
    one.set_known_master()
    assert isinstance(checkout_expecting_unavailable(one), NoQuorum)


def test_the_deadline_is_kept_to_the_millisecond() -> None:
    """Every wait has a deadline."""
    for timeout_s in (0.02, 0.3, 1.0, 2.5, 10.0, 65.0):
        one = make_triad(frozen(), electing(7), frozen())
        checkout_expecting_unavailable(one, timeout_s=timeout_s)
        assert one.elapsed_s == timeout_s


def test_without_a_deadline_a_call_waits_for_the_next_master() -> None:
    """``timeout=float("inf")`` is valid."""
    one = make_triad(down(), electing(7), electing(7))
    one.set_behavior_at(100.0, "secondary", master(8))
    assert one.checkout(timeout_s=float("inf")).grant.term == 8


# --- every node once ------------------------------------------------------------------------------


def test_a_timeout_of_zero_asks_every_node_once() -> None:
    """api.md: ``timeout=0``; nothing is parked."""
    one = make_triad(down(), electing(7), no_quorum(7))
    assert isinstance(checkout_expecting_unavailable(one, timeout_s=0.0), NoQuorum)
    assert one.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}
    assert [get_header(call, "Prefer") for call in one.requests_to("secondary")] == [None]


def test_a_timeout_of_zero_follows_a_hint_only_to_a_new_node() -> None:
    """api.md: each node is asked once, also if hints form a circle."""
    one = make_triad(standby("secondary", 8), master(8))
    assert one.checkout(timeout_s=0.0).grant.term == 8
    circle = make_triad(standby("secondary", 8), standby("primary", 8), standby("primary", 8))
    checkout_expecting_unavailable(circle, timeout_s=0.0)
    assert circle.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_a_timeout_of_zero_does_not_wait_for_an_overloaded_node() -> None:
    """api.md: every node once, and that is all."""
    one = make_triad(overloaded(7, 30.0), electing(7), electing(7))
    one.set_known_master()
    checkout_expecting_unavailable(one, timeout_s=0.0)
    assert one.elapsed_s < 0.1
    assert one.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_a_timeout_of_zero_ends_though_all_are_frozen() -> None:
    """An attempt ends after T."""
    one = make_triad(frozen(), frozen(), frozen())
    assert isinstance(checkout_expecting_unavailable(one, timeout_s=0.0), NoServerReachable)
    assert one.elapsed_s == 1.35


# --- servers without a port -----------------------------------------------------------------------


def test_a_server_without_a_port_is_searched_on_ten_ports() -> None:
    """N2: 27000 to 27009 in parallel; afterwards only the one found."""
    one = make_triad(master(7), servers="@lic1,@lic2,@lic3")
    one.listening_ports[0] = 27004
    one.checkout()
    assert sorted(call.endpoint.port or 0 for call in one.requests_to("primary")) == list(
        range(27000, 27010)
    )
    assert one.tracker.topology.nodes[0].port == 27004
    assert one.request_counts() == {"primary": 10}
    one.checkout()
    assert len(one.requests_to("primary")) == 11


def test_a_failure_on_one_port_is_ignored_while_another_may_answer() -> None:
    """N2: nine of the ten ports refuse."""
    one = make_triad(electing(7), electing(7), electing(7), servers="@lic1,@lic2,@lic3")
    one.listening_ports[0] = 27009
    one.set_behavior_at(0.2, "primary", master(8))
    assert one.checkout().grant.term == 8
    assert one.elapsed_s < 0.3


def test_silence_on_other_ports_does_not_keep_a_found_server_from_being_asked_again() -> None:
    """N2: once one port has answered, the nine others are given up."""
    one = make_triad(electing(7, parks_requests=False), down(), down(), servers="@lic1,@lic2,@lic3")
    one.listening_ports[0] = 27004
    one.wrong_port_outcome = NO_RESPONSE
    one.set_behavior_at(0.3, "primary", master(8))
    assert one.checkout().grant.term == 8
    assert one.elapsed_s < 0.6


def test_a_server_that_moved_to_another_port_is_found_again() -> None:
    """T13: a node takes the first port that is free when it starts."""
    one = make_triad(master(7), servers="@lic1")
    one.listening_ports[0] = 27000
    one.checkout()
    one.listening_ports[0] = 27001
    one.checkout()
    assert one.tracker.topology.nodes[0].port == 27001


def test_a_foreign_server_on_one_port_does_not_hide_ours_on_another() -> None:
    """Protocol, Identity: the triad of another product may run on the same host."""
    one = make_triad(down(), electing(7), electing(7), servers="@lic1,27001@lic2,27002@lic3")
    one.set_known_master("secondary", 7)

    def two_servers(part: NodeBehavior, call: PendingRequest, _now: float) -> ScriptedResponse:
        if call.endpoint.port == 27000:
            return ScriptedResponse(
                status=201, body={**sender_fields(cluster="other"), **grant_body("id-1")}
            )
        return ScriptedResponse(
            status=201, body={**sender_fields(term=part.term), **grant_body("id-1")}, after_s=0.01
        )

    one.set_behavior("primary", master(8, two_servers))
    one.set_behavior("secondary", down())
    assert one.checkout().grant.cluster == CLUSTER_ID
    assert one.elapsed_s < 0.1


# --- what an event may be -------------------------------------------------------------------------


def test_waking_a_flow_early_changes_nothing() -> None:
    """Contract of a runner: ``Woke`` may come at any time."""
    one = make_triad(down(), electing(7), electing(7))
    one.set_known_master()
    task = one.spawn(one.checkout_flow())
    for tenth in range(1, 30):
        one.runner.call_at(one.started_at + tenth / 10, lambda: one.runner.wake(task))
    one.set_behavior_at(3.0, "secondary", master(8))
    one.runner.run_until(one.started_at + 4.0)
    assert task.is_done
    assert task.error is None
    assert one.request_times("secondary") == [0.0]


def test_an_event_of_a_cancelled_call_is_ignored() -> None:
    """The event may occur before the flow has cancelled the call."""
    one = make_triad()
    flow = send_to_master(
        make_checkout_request(), one.context, now=one.started_at, deadline=one.started_at + 5
    )
    assert len(next(flow).start) == 1
    step = flow.send(
        RequestFailure(
            request_id=99, now=one.started_at + 0.01, kind=FailureKind.RESET, sent=True, detail=""
        )
    )
    assert step.start == ()
    assert step.cancel == ()
    assert step.wake_at == one.started_at + 0.05


def test_an_answer_has_the_time_at_which_its_request_was_sent() -> None:
    """A lease counts from when the *answered* request was sent, not the first one."""
    one = make_triad(frozen(), electing(7), electing(7))
    one.set_behavior_at(0.4, "secondary", master(8))
    ended = one.run(
        send_to_master(
            RenewRequest(ids=("a",)), one.context, now=one.runner.now, deadline=one.runner.now + 5
        )
    )
    assert isinstance(ended, MasterResponse)
    assert isinstance(ended.reply, RenewReply)
    assert ended.node == 1
    assert round(ended.sent_at - one.started_at, 3) == 0.05
    assert round(ended.now - one.started_at, 3) == 0.401


def test_a_failure_says_whether_a_node_may_have_processed_the_request() -> None:
    """Protocol: nothing is sent to a node that refuses the connection."""
    one = make_triad(down(), down(), down())
    ended = one.run(
        send_to_master(
            make_checkout_request(), one.context, now=one.runner.now, deadline=one.runner.now + 2
        )
    )
    assert isinstance(ended, MasterUnavailableResult)
    assert ended.responding_nodes == 0
    assert ended.master_reported is False
    assert ended.may_have_acted is False
    assert ended.took_s == 2.0


@pytest.mark.parametrize("left_s, outcomes", [(0.001, []), (0.2, ["timed out"])])
def test_a_repetition_that_the_deadline_left_no_time_to_connect_is_not_listed(
    left_s: float, outcomes: list[str]
) -> None:
    """It says nothing about a node that has refused before."""
    one = make_triad(down(), servers="27000@lic1")
    late = failing_with(FailureKind.TIMED_OUT, sent=False, after_s=left_s / 2)
    one.runner.call_later(0.1, lambda: one.set_behavior("primary", late))
    error = checkout_expecting_unavailable(one, timeout_s=0.5 + left_s)
    assert len(one.request_log) == 2
    assert [probe.outcome for probe in error.probes] == ["refused", *outcomes]
