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
    TRIADS,
    failed,
    triad,
)
from tests.support.simulated.runner import SILENCE, Reply
from tests.support.simulated.scripted_triad import (
    CLUSTER,
    NAMES,
    Part,
    ScriptedTriad,
    denying,
    down,
    electing,
    fails,
    frozen,
    garbage,
    grant,
    header,
    master,
    no_quorum,
    overloaded,
    problem,
    request,
    serves_all,
    speech,
    standby,
)

# At one address in one second: the first request, two probes, and one extra each for a hint and for
# parking again per probe period.
STORM = 8


@pytest.fixture(autouse=True)
def _no_storm() -> Iterator[None]:
    TRIADS.clear()
    yield
    for one in TRIADS:
        assert one.most_in_a_second() <= STORM, "\n".join(one.log)


def after(delay_s: float) -> Part:
    """A master of term 7 that answers after this time."""
    return master(7, lambda part, call, now: replace(serves_all(part, call, now), after_s=delay_s))


def after_terms(one: ScriptedTriad, name: str) -> list[str | None]:
    """Return the After-Term of each request to a node; None if it was not parked."""
    return [header(call, "After-Term") for call in one.asked_of(name)]


# --- the common case ------------------------------------------------------------------------------


def test_a_known_master_is_asked_alone_and_once() -> None:
    """The common case is one request."""
    one = triad(standby("secondary", 8), master(8), standby("secondary", 8))
    one.knows_master("secondary", 8)
    assert one.checkout().grant.term == 8
    assert one.asked == [(0.0, "secondary")]
    assert header(one.asked_of("secondary")[0], "Prefer") is None
    assert not one.progress.may_hold_seats or one.took_s == 0.001


def test_a_cold_client_asks_the_first_of_servername_alone() -> None:
    """Rule 1: with no master known, the first entry."""
    one = triad()
    one.checkout()
    assert one.asked == [(0.0, "primary")]


def test_the_others_are_asked_when_the_first_is_late_by_the_stagger() -> None:
    """Rule 2: 50 ms, and parked."""
    one = triad(frozen(), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.asked == [(0.0, "primary"), (0.05, "secondary")]
    assert after_terms(one, "primary") == [None]
    assert after_terms(one, "secondary") == ["0"]
    assert one.took_s == 0.051


def test_a_policy_rules_the_stagger() -> None:
    """``RetryPolicy.stagger_s``."""
    one = triad(frozen(), master(8), policy=RetryPolicy(stagger_s=0.2))
    one.checkout()
    assert one.times_of("secondary") == [0.2]


def test_slower_attempts_are_cancelled() -> None:
    """Rule 5: the first answer of a current master ends the search."""
    one = triad(frozen(), electing(8), master(8))
    one.checkout()
    assert sorted(NAMES[asked.call.node] for asked in one.net.cancelled) == ["primary", "secondary"]


# --- the master is gone ---------------------------------------------------------------------------


def test_when_the_master_refuses_both_survivors_park_the_request() -> None:
    """Protocol, Parking: After-Term is the term that failed.

    The first parks it at once, the second when the first does.
    """
    one = triad(down(), standby("primary", 7), standby("primary", 7))
    one.knows_master()
    one.at(0.4, "secondary", master(8))
    one.at(0.4, "tertiary", standby("secondary", 8))
    taken = one.checkout()
    assert taken.grant.term == 8
    assert one.took_s == 0.401
    assert one.asked == [(0.0, "primary"), (0.0, "secondary"), (0.05, "tertiary")]
    assert after_terms(one, "secondary") == after_terms(one, "tertiary") == ["7"]
    # Nobody could tell a node that holds the request from a dead connection.
    assert [call.is_long_poll for call in one.asked_of("secondary")] == [True]
    assert [call.is_long_poll for call in one.asked_of("primary")] == [False]
    assert one.progress.may_hold_seats


def test_beside_a_frozen_master_the_request_is_parked_at_the_others() -> None:
    """Rule 2: a late master counts as failed, so the others do not send the client back to it."""
    one = triad(frozen())
    one.knows_master()
    one.at(0.4, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.asked == [(0.0, "primary"), (0.05, "secondary"), (0.1, "tertiary")]
    assert after_terms(one, "secondary") == ["7"]
    assert one.took_s == 0.401


@pytest.mark.parametrize(
    "part, asked",
    [(master(8), ["primary", "secondary"]), (standby("tertiary", 8), list(NAMES))],
    ids=["successor", "follower"],
)
def test_after_the_election_only_the_new_master_is_asked(part: Part, asked: list[str]) -> None:
    one = triad(down(), part, master(8) if len(asked) > 2 else standby("secondary", 8))
    one.knows_master()
    one.checkout()
    assert [name for _, name in one.asked] == asked


def test_after_a_failure_the_next_node_is_asked_at_once() -> None:
    """Rule 2: two nodes that refuse cost no time."""
    one = triad(down(), down(), master(8))
    one.checkout()
    assert one.asked == [(0.0, "primary"), (0.0, "secondary"), (0.0, "tertiary")]


def test_every_node_is_asked_within_two_staggers() -> None:
    """A claim has no more time than that."""
    one = triad(frozen(), frozen(), frozen())
    failed(one, timeout_s=0.1)
    assert one.asked == [(0.0, "primary"), (0.05, "secondary"), (0.0625, "tertiary")]


@pytest.mark.parametrize("part", [no_quorum(7, holds=False), electing(7, holds=False)])
def test_when_the_master_has_stepped_down_the_others_park_the_request(
    part: Part,
) -> None:
    """Protocol, Parking: that term has failed, though its followers do not know it yet."""
    one = triad(part, standby("primary", 7), standby("primary", 7))
    one.knows_master()
    one.at(0.4, "secondary", master(8))
    taken = one.checkout()
    assert taken.grant.term == 8
    assert one.took_s == 0.401
    assert after_terms(one, "secondary") == after_terms(one, "tertiary") == ["7"]


def test_a_master_that_regains_its_quorum_serves_parked_requests() -> None:
    """E5: it may serve again in the same term."""
    one = triad(no_quorum(7), standby("primary", 7), standby("primary", 7))
    one.knows_master()
    one.at(0.4, "primary", master(7))
    taken = one.checkout()
    assert taken.grant.term == 7
    assert one.took_s == 0.401
    assert after_terms(one, "primary") == [None, "6"]


def test_an_attempt_at_a_frozen_master_ends_after_t_and_is_repeated_at_a_pace() -> None:
    """T grows while no ttl is known; at most one probe in 0.5 s."""
    one = triad(frozen(), electing(7), electing(7))
    one.knows_master()
    failed(one, timeout_s=9.0)
    times = one.times_of("primary")
    assert times[:2] == [0.0, 1.8]
    assert all(later - earlier >= 0.5 for earlier, later in pairwise(times))
    first, second, third = one.asked_of("primary")[:3]
    assert first.connect_deadline == one.start + 1.2
    assert first.response_deadline == one.start + 1.3
    # 3 s, and what is left of 5 s.
    assert second.response_deadline == pytest.approx(one.start + 4.8)
    assert third.response_deadline == one.start + 9.0


def test_the_time_of_an_attempt_follows_the_ttl() -> None:
    """T = min(5 s, ttl/12)."""
    one = ScriptedTriad(ttl_s=36.0)
    one.checkout()
    call = one.asked_of("primary")[0]
    assert call.connect_deadline == one.start + 1.2
    assert call.response_deadline == one.start + 3


@pytest.mark.parametrize("ttl_s", [None, 12.0, 180.0])
def test_an_attempt_survives_a_lost_syn(ttl_s: float | None) -> None:
    """RFC 6298: it is repeated after 1 s. Meanwhile the others are asked as usual."""
    one = ScriptedTriad(ttl_s=ttl_s)
    one.says("primary", after(1.05))
    assert one.checkout().grant.term == 7
    assert one.took_s == 1.05
    assert one.times_of("primary") == [0.0]
    assert one.times_of("secondary")[0] == 0.05
    assert one.asked_of("primary")[0].connect_deadline - one.start > 1.1


def test_on_a_slow_network_only_the_known_master_is_asked() -> None:
    """The round trip was measured, so an answer after that time is not late."""
    one = ScriptedTriad()
    one.says("primary", after(0.6))
    one.checkout()
    assert one.knowledge.topology.round_trip_s == pytest.approx(0.6)
    before = one.counts()
    one.checkout()
    assert one.counts() - before == {"primary": 1}
    assert one.asked_of("primary")[-1].response_deadline >= one.net.now + 1.2


def test_a_slow_master_answers_the_second_attempt() -> None:
    """An attempt that was too short is followed by a longer one."""
    one = triad(after(2.0), standby("primary", 7), standby("primary", 7))
    assert one.checkout(timeout_s=10.0).grant.term == 7
    assert one.times_of("primary") == [0.0, 1.8]
    assert one.took_s == pytest.approx(3.8, abs=0.01)


def test_a_parked_request_is_not_reported_as_a_silent_node() -> None:
    """api, Errors: the protocol allows a node that parks a request not to answer."""
    one = triad(frozen(), electing(7), electing(7))
    last = {probe.endpoint.port: probe.detail for probe in failed(one, timeout_s=4.0).probes}
    assert last == {
        27000: "no answer",
        27001: "held the request: no answer",
        27002: "held the request: no answer",
    }


def test_the_interval_of_probes_grows_to_two_seconds() -> None:
    """``RetryPolicy``: exponential from 0.5 s to 2 s, with jitter on top."""
    one = triad(down(), down(), down())
    failed(one, timeout_s=10.0)
    assert one.times_of("primary") == [0.0, 0.5, 1.5, 3.5, 5.5, 7.5, 9.5]
    jittered = triad(down(), down(), down(), random=1.0)
    failed(jittered, timeout_s=10.0)
    assert jittered.times_of("primary")[1] == 0.625


def test_a_node_that_answers_again_parks_the_request() -> None:
    """Rule 4."""
    one = triad(down(), down(), electing(7))
    one.at(1.0, "secondary", electing(7))
    failed(one, timeout_s=4.0)
    assert one.times_of("secondary") == [0.0, 0.5, 1.5, 1.501]
    assert after_terms(one, "secondary") == ["0", None, None, "0"]


def test_a_silent_node_is_asked_again_without_parking() -> None:
    """Rule 4: otherwise a parked request looks the same as a dead node."""
    one = triad(down(), down(), electing(7))
    failed(one, timeout_s=4.0)
    assert after_terms(one, "secondary")[0] == "0"
    assert set(after_terms(one, "secondary")[1:]) == {None}


def test_after_a_failure_the_next_request_begins_where_it_can_be_parked() -> None:
    """The master of term 7 failed, so it is asked last, and not alone."""
    one = triad(electing(7), electing(7), electing(7))
    one.knows_master()
    one.knowledge.update(NodeFailed(node=0, term=7))
    one.at(0.3, "secondary", master(8))
    one.checkout()
    assert one.asked == [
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
    one = triad(frozen(), standby("primary", 7), standby("primary", 7))
    one.knows_master()
    one.knowledge.update(NodeFailed(node=0, term=7))
    one.at(0.5, "primary", master(7))
    assert one.checkout(timeout_s=2.8).grant.term == 7
    assert one.took_s < 2
    assert set(after_terms(one, "primary")) == {None}


def test_a_failure_of_the_master_is_known_to_all_requests() -> None:
    """What is known of the triad is a value, and observations change it."""
    one = triad(down(), electing(7), electing(7))
    one.knows_master()
    failed(one, timeout_s=2.0)
    assert one.knowledge.topology.master is None
    assert one.knowledge.topology.failed_term == 7


# --- hints ----------------------------------------------------------------------------------------


def test_a_hint_of_a_new_term_is_followed_at_once() -> None:
    """Rule 3."""
    one = triad(standby("secondary", 8), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.asked == [(0.0, "primary"), (0.001, "secondary")]
    assert after_terms(one, "secondary") == [None]


def test_hints_in_a_circle_are_followed_once_per_round() -> None:
    """Protocol: at most once per node and round."""
    one = triad(
        standby("secondary", 8, holds=False),
        standby("primary", 8, holds=False),
        standby("primary", 8, holds=False),
    )
    failed(one, timeout_s=3.0)
    assert one.asked[:3] == [(0.0, "primary"), (0.001, "secondary"), (0.002, "primary")]
    assert one.most_in_a_second() <= 6


def test_no_hint_is_followed_to_a_node_that_parks_the_request() -> None:
    """Rule 3: that node will answer."""
    one = triad(down(), electing(7), electing(7))
    one.knows_master()
    one.at(0.4, "tertiary", standby("secondary", 8))
    one.at(0.5, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.times_of("secondary") == [0.0]


def test_a_hint_to_a_node_that_parks_the_request_does_not_make_it_master() -> None:
    """It parks the request again after the first was parked to the end."""
    one = triad(down(), electing(7), electing(7))
    one.knows_master()
    one.at(0.4, "tertiary", standby("secondary", 8))
    failed(one)
    assert after_terms(one, "secondary") == ["7", "7"]


def test_a_hint_to_a_master_that_failed_parks_the_request_again_with_a_higher_after_term() -> None:
    """A cold client learns the failed term from a follower, and parks for the next one."""
    one = triad(frozen())
    one.at(0.4, "secondary", master(8))
    one.at(0.4, "tertiary", standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert after_terms(one, "secondary") == ["0", "7"]
    assert after_terms(one, "tertiary") == ["7"]
    assert one.times_of("primary") == [0.0]
    assert one.took_s == 0.401


def test_a_hint_to_a_master_that_refused_is_not_followed() -> None:
    """The same for one that is down."""
    one = triad(down())
    one.at(0.3, "secondary", master(8))
    one.checkout()
    assert after_terms(one, "secondary") == ["0", "7"]
    assert one.times_of("primary") == [0.0]


def test_hints_with_growing_terms_cause_no_storm() -> None:
    """Protocol: a client keeps its own intervals."""
    one = triad(down())
    terms = iter(range(8, 100_000))

    def boasts(_part: Part, _call: PendingRequest, _now: float) -> Reply:
        body = {
            **speech(term=next(terms), role="secondary"),
            **problem("not-master", master="primary"),
        }
        return Reply(status=421, body=body)

    one.says("secondary", master(8, boasts))
    one.says("tertiary", master(8, boasts))
    failed(one, timeout_s=5.0)
    assert one.most_in_a_second() <= STORM


def test_after_a_hint_to_an_unknown_role_all_others_are_asked() -> None:
    """Protocol, Identity: the n-th entry has the n-th role until a node reports another."""
    one = triad(standby("nobody", 8), master(8), electing(8))
    assert one.checkout().grant.term == 8
    assert one.asked == [
        (0.0, "primary"),
        (0.001, "primary"),
        (0.001, "secondary"),
        (0.002, "tertiary"),
    ]
    assert after_terms(one, "primary") == [None, "0"]


# --- refusals -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "part", [no_quorum(7, holds=False), electing(7, holds=False), standby(None, 7, holds=False)]
)
def test_nodes_that_do_not_park_requests_are_asked_at_intervals(part: Part) -> None:
    """An answer before the end of the parking time causes no immediate request."""
    one = triad(part, part, part)
    failed(one, timeout_s=5.0)
    assert one.most_in_a_second() <= 5
    assert all(
        later - earlier >= 0.499 for earlier, later in pairwise(one.times_of("tertiary")[1:])
    )


def test_a_request_that_was_parked_to_the_end_is_parked_again_at_once() -> None:
    """Rule 4: that causes no storm."""
    one = triad(down(), electing(7), electing(7))
    failed(one, timeout_s=35.0)
    assert one.times_of("secondary") == [0.0, 30.001]


def test_after_a_dead_idle_connection_the_next_attempt_begins_at_once() -> None:
    """A firewall lost its table: new connections work, so a pause would only delay the seat."""
    one = triad(frozen(), standby("primary", 7), standby("primary", 7))
    one.knows_master()
    one.net.has_idle_connection.add(0)
    one.at(0.1, "primary", master(7))
    one.checkout()
    assert one.times_of("primary") == [0.0, 1.3]


def test_a_master_that_lost_its_term_causes_no_storm() -> None:
    """It was restarted without its state, so its term is lower than before."""
    one = triad(no_quorum(0, holds=False), electing(7), electing(7))
    one.knows_master()
    failed(one, timeout_s=5.0)
    assert one.most_in_a_second() <= STORM
    assert one.knowledge.topology.master is None


def test_only_the_overloaded_master_is_asked_again() -> None:
    """Protocol, Problems: after ``retry_after_s``; overload causes no failover."""
    one = triad(overloaded(7, 2.0))
    one.knows_master()
    one.at(1.0, "primary", master(7))
    one.checkout()
    assert one.asked == [(0.0, "primary"), (2.001, "primary")]
    jittered = triad(overloaded(7, 2.0), random=1.0)
    jittered.knows_master()
    jittered.at(1.0, "primary", master(7))
    jittered.checkout()
    assert jittered.times_of("primary") == [0.0, 2.501]


def test_an_overloaded_node_without_retry_after_is_asked_at_the_usual_interval() -> None:
    """Also with a ``retry_after_s`` of 0."""
    one = triad(overloaded(7, 0.0))
    one.knows_master()
    failed(one, timeout_s=3.0)
    assert one.times_of("primary")[:3] == [0.0, 0.501, 1.002]
    assert one.counts() == {"primary": 6}


def test_an_overloaded_follower_does_not_keep_a_client_from_the_master() -> None:
    """A node reports overload before it checks whether it is master: the others are asked."""
    one = triad(overloaded(8, 3.0), master(8), standby("secondary", 8))
    assert one.checkout().grant.term == 8
    assert one.took_s < 0.1


def test_a_hint_does_not_shorten_retry_after() -> None:
    """The other nodes name the overloaded master."""
    one = triad(overloaded(7, 2.0))
    one.at(1.0, "primary", master(7))
    one.checkout()
    assert one.times_of("primary") == [0.0, 2.001]
    assert one.counts()["secondary"] + one.counts()["tertiary"] <= 2 + 8


def test_a_master_that_stays_overloaded_is_a_timeout_and_no_lack_of_quorum() -> None:
    """api.md: NoQuorum is for nodes none of which may serve."""
    one = triad(overloaded(7, 1.0))
    one.knows_master()
    error = failed(one, timeout_s=3.0)
    assert isinstance(error, CheckoutTimeout)
    assert "overloaded" in str(error)


def test_after_a_denial_no_other_node_is_asked() -> None:
    """G6: all nodes share one pool."""
    one = triad(denying(7, "seats-taken"), master(8))
    with pytest.raises(SeatsTaken):
        one.checkout()
    assert one.asked == [(0.0, "primary")]


def test_an_unknown_problem_with_status_500_is_no_answer_of_a_master() -> None:
    """A 500 of an unknown name comes from a node that failed, not from a pool that is empty."""
    one = triad(denying(7, "boiler-exploded"), master(8))
    assert one.checkout().grant.term == 8


def test_an_invalid_request_is_reported_by_the_first_node() -> None:
    """Protocol, Problems: the other nodes would report the same."""
    one = triad(denying(7, "bad-request"), master(8))
    with pytest.raises(ProtocolError, match="bad-request"):
        one.checkout()
    assert one.asked == [(0.0, "primary")]


# --- who may be believed --------------------------------------------------------------------------


def test_a_grant_of_a_lower_term_is_ignored() -> None:
    """Protocol, Identity: the seat may have been taken."""
    one = triad(master(6), standby("tertiary", 7), electing(7))
    one.knows_master("secondary", 7)
    error = failed(one, timeout_s=3.0)
    assert any(probe.outcome == "stale master" for probe in error.probes)
    assert one.progress.may_hold_seats
    assert one.most_in_a_second() <= STORM


def test_of_two_masters_in_one_term_neither_is_used() -> None:
    """Protocol, Identity."""
    one = triad(frozen(), master(7), standby("secondary", 7))
    one.knows_master("primary", 7)
    error = failed(one, timeout_s=3.0)
    assert one.knowledge.topology.disputed_term == 7
    assert "stale master" in str(error)
    assert one.most_in_a_second() <= STORM


def test_a_dispute_is_settled_by_a_higher_term() -> None:
    """Protocol, Identity."""
    one = triad(frozen(), master(7), standby("secondary", 7))
    one.knows_master("primary", 7)
    one.at(1.0, "secondary", master(8))
    assert one.checkout().grant.term == 8


def test_a_node_of_another_cluster_is_ignored() -> None:
    """Protocol, Identity: one node alone proves nothing."""
    one = triad(master(99, cluster="other"), master(8), standby("secondary", 8))
    one.knows_master("secondary", 7)
    one.says("secondary", down())
    one.at(1.0, "secondary", master(8))
    assert one.checkout().grant.cluster == CLUSTER
    assert one.knowledge.topology.term == 8


def test_problems_of_a_foreign_node_are_ignored() -> None:
    """Protocol, Identity: it belongs to another cluster."""
    one = triad(denying(99, "bad-request", cluster="other"), master(8), standby("secondary", 8))
    one.knows_master("secondary", 7)
    one.says("secondary", down())
    one.at(0.6, "secondary", master(8))
    assert one.checkout().grant.term == 8
    assert one.net.disowned == {0}


def test_two_nodes_of_another_cluster_replace_the_triad() -> None:
    """Protocol, Identity: all knowledge is forgotten, the height of the terms too."""
    one = triad(
        master(3, cluster="new"),
        standby("primary", 3, cluster="new"),
        standby("primary", 3, cluster="new"),
    )
    one.knows_master("primary", 100)
    taken = one.checkout()
    assert taken.grant.cluster == "new"
    assert taken.grant.term == 3
    assert one.knowledge.topology.generation == 1
    assert one.took_s < 1.0


def test_a_replaced_triad_gets_no_after_term_of_the_old_one() -> None:
    """Terms compare within one cluster; requests parked in the old one are cancelled."""
    one = triad(
        down(),
        standby(None, 3, holds=False, cluster="new"),
        standby(None, 3, holds=False, cluster="new"),
    )
    one.knows_master("primary", 100)
    one.at(0.2, "secondary", replace(electing(3), cluster="new"))
    one.at(0.2, "tertiary", replace(electing(3), cluster="new"))
    one.at(1.5, "secondary", master(4, cluster="new"))
    assert one.checkout().grant.term == 4
    assert one.took_s == 1.501
    assert after_terms(one, "secondary") == ["100", "0", "0"]


def test_of_a_single_server_one_answer_replaces_the_cluster() -> None:
    """There is no second node to ask."""
    one = triad(master(1, cluster="new"), servers="27000@lic1")
    one.knows_master("primary", 100)
    assert one.checkout().grant.cluster == "new"


@pytest.mark.parametrize(
    "body", [b"", b"<html></html>", b"[]", b'{"node": 1}', b"\xff\xfe\x00", b'{"results": {}}']
)
def test_a_reply_of_a_foreign_server_counts_as_no_answer(body: bytes) -> None:
    """Protocol: a reply without node, cluster and term counts as no answer."""
    one = triad(garbage(body), master(8))
    assert one.checkout().grant.term == 8
    assert one.progress.may_hold_seats


@pytest.mark.parametrize("outcome", [o for o in FailureKind if o is not FailureKind.NOT_OURS])
def test_every_way_of_not_answering_leads_to_the_next_node(outcome: FailureKind) -> None:
    """Protocol, Problems, last row."""
    one = triad(
        fails(outcome, sent=outcome.value in ("reset", "cut short", "not HTTP", "timed out")),
        master(8),
    )
    assert one.checkout().grant.term == 8
    assert one.took_s < 0.01


# --- ends -----------------------------------------------------------------------------------------


def test_the_error_without_any_answer_lists_every_server() -> None:
    """api.md: NoServerReachable."""
    one = triad(down(), fails(FailureKind.NAME_UNKNOWN, sent=False), frozen())
    error = failed(one)
    assert isinstance(error, NoServerReachable)
    for text in (
        "27000@lic1: refused",
        "27001@lic2: name unknown",
        "27002@lic3: timed out",
        "asked 7 times",
    ):
        assert text in str(error)
    assert one.took_s == 10.0
    assert error.code == -15
    assert {probe.endpoint.host for probe in error.probes} == {"lic1", "lic2", "lic3"}
    assert not any(probe.answered for probe in error.probes)


def test_a_request_that_was_never_sent_leaves_no_seat_taken() -> None:
    """Protocol: then there is nothing to give up."""
    one = triad(down(), fails(FailureKind.UNREACHABLE, sent=False), down())
    failed(one)
    assert not one.progress.may_hold_seats


@pytest.mark.parametrize(
    "outcome", [FailureKind.RESET, FailureKind.CUT_SHORT, FailureKind.TIMED_OUT]
)
def test_a_request_that_left_without_an_answer_may_have_taken_a_seat(outcome: FailureKind) -> None:
    """Protocol: bytes were sent, and no whole answer came."""
    one = triad(down(), fails(outcome, sent=True), down())
    failed(one)
    assert one.progress.may_hold_seats


def test_a_refusal_may_say_that_the_seat_can_still_be_granted() -> None:
    """Protocol: the next master may have a record that a deposed one wrote before it refused."""
    deposed = Part(
        term=7, refusal=problem("electing", master=None, may_have_acted=True), holds=False
    )
    one = triad(deposed, electing(7), electing(7))
    with pytest.raises(TriadUnavailable):
        one.checkout(timeout_s=0.0)
    assert one.progress.may_hold_seats


def test_when_no_node_may_serve_the_error_is_no_quorum() -> None:
    """api.md: some answered, none serves."""
    one = triad(down(), no_quorum(7), down())
    error = failed(one)
    assert isinstance(error, NoQuorum)
    assert "27001@lic2: no-quorum" in str(error)
    assert "27000@lic1: refused" in str(error)
    assert error.code == -97


def test_a_parked_request_is_answered_before_the_deadline() -> None:
    """Otherwise a node without a quorum looks the same as a dead one."""
    for known in (False, True):
        one = triad(down(), no_quorum(7), down())
        if known:
            one.knows_master()
        assert isinstance(failed(one, timeout_s=5.0), NoQuorum)


@pytest.mark.parametrize("known", [False, True])
def test_a_master_that_is_silent_to_this_client_alone_is_a_timeout(
    known: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    """api.md: a serving master is silent; its followers still name it."""
    one = triad(frozen())
    if known:
        one.knows_master()
    error = failed(one)
    assert isinstance(error, CheckoutTimeout)
    assert error.code == -7
    assert one.took_s == 10.0


def test_a_frozen_master_and_one_node_alone_is_no_quorum() -> None:
    """T1: the survivor reports that it has no quorum."""
    one = triad(frozen(), no_quorum(7), down())
    one.knows_master()
    assert isinstance(failed(one), NoQuorum)


def test_the_deadline_is_kept_to_the_millisecond() -> None:
    """Every wait has a deadline."""
    for timeout_s in (0.02, 0.3, 1.0, 2.5, 10.0, 65.0):
        one = triad(frozen(), electing(7), frozen())
        failed(one, timeout_s=timeout_s)
        assert one.took_s == timeout_s


def test_without_a_deadline_a_call_waits_for_the_next_master() -> None:
    """``timeout=float("inf")`` is valid."""
    one = triad(down(), electing(7), electing(7))
    one.at(100.0, "secondary", master(8))
    assert one.checkout(timeout_s=float("inf")).grant.term == 8


# --- every node once ------------------------------------------------------------------------------


def test_a_timeout_of_zero_asks_every_node_once() -> None:
    """api.md: ``timeout=0``; nothing is parked."""
    one = triad(down(), electing(7), no_quorum(7))
    assert isinstance(failed(one, timeout_s=0.0), NoQuorum)
    assert one.counts() == {"primary": 1, "secondary": 1, "tertiary": 1}
    assert [header(call, "Prefer") for call in one.asked_of("secondary")] == [None]


def test_a_timeout_of_zero_follows_a_hint_only_to_a_new_node() -> None:
    """api.md: each node is asked once, also if hints form a circle."""
    one = triad(standby("secondary", 8), master(8))
    assert one.checkout(timeout_s=0.0).grant.term == 8
    circle = triad(standby("secondary", 8), standby("primary", 8), standby("primary", 8))
    failed(circle, timeout_s=0.0)
    assert circle.counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_a_timeout_of_zero_does_not_wait_for_an_overloaded_node() -> None:
    """api.md: every node once, and that is all."""
    one = triad(overloaded(7, 30.0), electing(7), electing(7))
    one.knows_master()
    failed(one, timeout_s=0.0)
    assert one.took_s < 0.1
    assert one.counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_a_timeout_of_zero_ends_though_all_are_frozen() -> None:
    """An attempt ends after T."""
    one = triad(frozen(), frozen(), frozen())
    assert isinstance(failed(one, timeout_s=0.0), NoServerReachable)
    assert one.took_s == 1.35


# --- servers without a port -----------------------------------------------------------------------


def test_a_server_without_a_port_is_searched_on_ten_ports() -> None:
    """N2: 27000 to 27009 in parallel; afterwards only the one found."""
    one = triad(master(7), servers="@lic1,@lic2,@lic3")
    one.listens[0] = 27004
    one.checkout()
    assert sorted(call.endpoint.port or 0 for call in one.asked_of("primary")) == list(
        range(27000, 27010)
    )
    assert one.knowledge.topology.nodes[0].port == 27004
    assert one.counts() == {"primary": 10}
    one.checkout()
    assert len(one.asked_of("primary")) == 11


def test_a_failure_on_one_port_is_ignored_while_another_may_answer() -> None:
    """N2: nine of the ten ports refuse."""
    one = triad(electing(7), electing(7), electing(7), servers="@lic1,@lic2,@lic3")
    one.listens[0] = 27009
    one.at(0.2, "primary", master(8))
    assert one.checkout().grant.term == 8
    assert one.took_s < 0.3


def test_silence_on_other_ports_does_not_keep_a_found_server_from_being_asked_again() -> None:
    """N2: once one port has answered, the nine others are given up."""
    one = triad(electing(7, holds=False), down(), down(), servers="@lic1,@lic2,@lic3")
    one.listens[0] = 27004
    one.elsewhere = SILENCE
    one.at(0.3, "primary", master(8))
    assert one.checkout().grant.term == 8
    assert one.took_s < 0.6


def test_a_server_that_moved_to_another_port_is_found_again() -> None:
    """T13: a node takes the first port that is free when it starts."""
    one = triad(master(7), servers="@lic1")
    one.listens[0] = 27000
    one.checkout()
    one.listens[0] = 27001
    one.checkout()
    assert one.knowledge.topology.nodes[0].port == 27001


def test_a_foreign_server_on_one_port_does_not_hide_ours_on_another() -> None:
    """Protocol, Identity: the triad of another product may run on the same host."""
    one = triad(down(), electing(7), electing(7), servers="@lic1,27001@lic2,27002@lic3")
    one.knows_master("secondary", 7)

    def two_servers(part: Part, call: PendingRequest, _now: float) -> Reply:
        if call.endpoint.port == 27000:
            return Reply(status=201, body={**speech(cluster="other"), **grant("id-1")})
        return Reply(status=201, body={**speech(term=part.term), **grant("id-1")}, after_s=0.01)

    one.says("primary", master(8, two_servers))
    one.says("secondary", down())
    assert one.checkout().grant.cluster == CLUSTER
    assert one.took_s < 0.1


# --- what an event may be -------------------------------------------------------------------------


def test_waking_a_flow_early_changes_nothing() -> None:
    """Contract of a runner: ``Woke`` may come at any time."""
    one = triad(down(), electing(7), electing(7))
    one.knows_master()
    task = one.spawn(one.checkout_flow())
    for tenth in range(1, 30):
        one.net.at(one.start + tenth / 10, lambda: one.net.wake(task))
    one.at(3.0, "secondary", master(8))
    one.net.run_until(one.start + 4.0)
    assert task.is_done
    assert task.error is None
    assert one.times_of("secondary") == [0.0]


def test_an_event_of_a_cancelled_call_is_ignored() -> None:
    """The event may occur before the flow has cancelled the call."""
    one = triad()
    flow = send_to_master(request(), one.context, now=one.start, deadline=one.start + 5)
    assert len(next(flow).start) == 1
    step = flow.send(
        RequestFailure(
            request_id=99, now=one.start + 0.01, kind=FailureKind.RESET, sent=True, detail=""
        )
    )
    assert step.start == ()
    assert step.cancel == ()
    assert step.wake_at == one.start + 0.05


def test_an_answer_has_the_time_at_which_its_request_was_sent() -> None:
    """A lease counts from when the *answered* request was sent, not the first one."""
    one = triad(frozen(), electing(7), electing(7))
    one.at(0.4, "secondary", master(8))
    ended = one.run(
        send_to_master(
            RenewRequest(ids=("a",)), one.context, now=one.net.now, deadline=one.net.now + 5
        )
    )
    assert isinstance(ended, MasterResponse)
    assert isinstance(ended.reply, RenewReply)
    assert ended.node == 1
    assert round(ended.sent_at - one.start, 3) == 0.05
    assert round(ended.now - one.start, 3) == 0.401


def test_a_failure_says_whether_a_node_may_have_processed_the_request() -> None:
    """Protocol: nothing is sent to a node that refuses the connection."""
    one = triad(down(), down(), down())
    ended = one.run(
        send_to_master(request(), one.context, now=one.net.now, deadline=one.net.now + 2)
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
    one = triad(down(), servers="27000@lic1")
    late = fails(FailureKind.TIMED_OUT, sent=False, after_s=left_s / 2)
    one.net.after(0.1, lambda: one.says("primary", late))
    error = failed(one, timeout_s=0.5 + left_s)
    assert len(one.asked) == 2
    assert [probe.outcome for probe in error.probes] == ["refused", *outcomes]
