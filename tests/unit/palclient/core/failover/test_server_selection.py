"""The rules of ``core/failover/server_selection.py``, with three scripted nodes.

The request rate is checked after every test: no response may cause a retry storm.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise

import pytest

from palclient.core.failover.dispatch import send_to_master
from palclient.core.failover.retry import RetryPolicy
from palclient.core.failover.routing import MasterResponse, MasterUnavailableResult
from palclient.core.failover.topology import NodeFailed
from palclient.core.flow import FailureKind, PendingRequest, RequestFailure
from palclient.core.wire.protocol import RenewReply, RenewRequest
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
MAX_REQUESTS_PER_S = 8


@pytest.fixture(autouse=True)
def _assert_no_request_storm() -> Iterator[None]:
    """Fail any test whose client sent requests to a node too fast."""
    CREATED_TRIADS.clear()
    yield
    for triad in CREATED_TRIADS:
        assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S, "\n".join(triad.trace)


def slow_master(delay_s: float) -> NodeBehavior:
    """Return a master of term 7 that responds after ``delay_s``."""
    return master(
        7,
        lambda behavior, request, now: replace(
            respond_with_success(behavior, request, now), after_s=delay_s
        ),
    )


def long_poll_terms(triad: ScriptedTriad, role: str) -> list[str | None]:
    """Return the After-Term header of each request to a node, or None if it was no long poll."""
    return [get_header(request, "After-Term") for request in triad.requests_to(role)]


# --- The common case ---


def test_checkout_sends_single_request_to_known_master() -> None:
    triad = make_triad(standby("secondary", term=8), master(term=8), standby("secondary", term=8))
    triad.set_known_master("secondary", term=8)
    assert triad.checkout().grant.term == 8
    assert triad.request_log == [(0.0, "secondary")]
    # The request is not a long poll.
    assert get_header(triad.requests_to("secondary")[0], "Prefer") is None


def test_new_client_tries_first_listed_server() -> None:
    triad = make_triad()
    triad.checkout()
    assert triad.request_log == [(0.0, "primary")]


def test_slow_primary_triggers_long_poll_to_secondary() -> None:
    triad = make_triad(frozen(), master(term=8), standby("secondary", term=8))
    assert triad.checkout().grant.term == 8
    # The default stagger is 50 ms.
    assert triad.request_log == [(0.0, "primary"), (0.05, "secondary")]
    # None is an ordinary request. "0" is a long poll for a master of any term.
    assert long_poll_terms(triad, "primary") == [None]
    assert long_poll_terms(triad, "secondary") == ["0"]
    assert triad.elapsed_s == 0.051


def test_delay_before_trying_second_node_is_configurable() -> None:
    triad = make_triad(frozen(), master(term=8), policy=RetryPolicy(stagger_s=0.2))
    triad.checkout()
    assert triad.request_times("secondary") == [0.2]


def test_response_from_master_cancels_other_requests() -> None:
    triad = make_triad(frozen(), electing(term=8), master(term=8))
    triad.checkout()
    assert sorted(ROLE_NAMES[entry.request.node] for entry in triad.runner.cancelled_requests) == [
        "primary",
        "secondary",
    ]


# --- Failed masters ---


def test_dead_master_triggers_long_polls_to_both_standbys() -> None:
    """The long polls wait for a master newer than the failed one, whose term was 7."""
    triad = make_triad(down(), standby("primary", term=7), standby("primary", term=7))
    triad.set_known_master()
    triad.set_behavior_at(0.4, "secondary", master(term=8))
    triad.set_behavior_at(0.4, "tertiary", standby("secondary", term=8))
    result = triad.checkout()

    assert result.grant.term == 8
    assert triad.elapsed_s == 0.401
    assert triad.request_log == [(0.0, "primary"), (0.0, "secondary"), (0.05, "tertiary")]
    assert long_poll_terms(triad, "secondary") == long_poll_terms(triad, "tertiary") == ["7"]
    # The transport needs this flag, since a long poll looks like a dead connection.
    assert [request.is_isolated for request in triad.requests_to("secondary")] == [True]
    assert [request.is_isolated for request in triad.requests_to("primary")] == [False]
    assert triad.progress.may_hold_seats


def test_frozen_master_triggers_long_polls_to_both_standbys() -> None:
    """They wait for a term after the frozen master's (7), to avoid a redirect back to it."""
    triad = make_triad(frozen())
    triad.set_known_master()
    triad.set_behavior_at(0.4, "secondary", master(term=8))

    assert triad.checkout().grant.term == 8
    assert triad.request_log == [(0.0, "primary"), (0.05, "secondary"), (0.1, "tertiary")]
    assert long_poll_terms(triad, "secondary") == ["7"]
    assert triad.elapsed_s == 0.401


@pytest.mark.parametrize(
    "secondary, expected_roles",
    [(master(term=8), ["primary", "secondary"]), (standby("tertiary", term=8), list(ROLE_NAMES))],
    ids=["successor", "follower"],
)
def test_search_stops_at_newly_elected_master(
    secondary: NodeBehavior, expected_roles: list[str]
) -> None:
    """After the primary fails, the client tries the tertiary only if redirected to it."""
    # The tertiary is master in the case that expects three requests. Otherwise the secondary is.
    triad = make_triad(
        down(),
        secondary,
        master(term=8) if len(expected_roles) > 2 else standby("secondary", term=8),
    )
    triad.set_known_master()
    triad.checkout()
    assert [role for _, role in triad.request_log] == expected_roles


def test_refused_connection_moves_to_next_node_immediately() -> None:
    triad = make_triad(down(), down(), master(term=8))
    triad.checkout()
    assert triad.request_log == [(0.0, "primary"), (0.0, "secondary"), (0.0, "tertiary")]


def test_short_timeout_still_reaches_every_node() -> None:
    """The usual 50 ms between nodes shrinks to fit. Reclaims can have such short timeouts."""
    triad = make_triad(frozen(), frozen(), frozen())
    checkout_expecting_unavailable(triad, timeout_s=0.1)
    assert triad.request_log == [(0.0, "primary"), (0.05, "secondary"), (0.0625, "tertiary")]


@pytest.mark.parametrize(
    "behavior", [no_quorum(term=7, parks_requests=False), electing(term=7, parks_requests=False)]
)
def test_master_stepping_down_triggers_long_polls_to_standbys(
    behavior: NodeBehavior,
) -> None:
    """The long polls wait for a term after 7, although the standbys still follow that master."""
    triad = make_triad(behavior, standby("primary", term=7), standby("primary", term=7))
    triad.set_known_master()
    triad.set_behavior_at(0.4, "secondary", master(term=8))
    result = triad.checkout()

    assert result.grant.term == 8
    assert triad.elapsed_s == 0.401
    assert long_poll_terms(triad, "secondary") == long_poll_terms(triad, "tertiary") == ["7"]


def test_master_that_regains_quorum_serves_pending_long_poll() -> None:
    triad = make_triad(no_quorum(term=7), standby("primary", term=7), standby("primary", term=7))
    triad.set_known_master()
    triad.set_behavior_at(0.4, "primary", master(term=7))
    result = triad.checkout()

    assert result.grant.term == 7
    assert triad.elapsed_s == 0.401
    # An ordinary request, then a long poll for a term after 6, since term 7 may resume.
    assert long_poll_terms(triad, "primary") == [None, "6"]


def test_frozen_master_is_retried_with_growing_timeouts() -> None:
    """The response timeouts are 1.3, 3 and 5 s, with at least 0.5 s between attempts."""
    triad = make_triad(frozen(), electing(term=7), electing(term=7))
    triad.set_known_master()
    checkout_expecting_unavailable(triad, timeout_s=9.0)
    times = triad.request_times("primary")

    assert times[:2] == [0.0, 1.8]
    assert all(later - earlier >= 0.5 for earlier, later in pairwise(times))

    first, second, third = triad.requests_to("primary")[:3]
    assert first.connect_deadline == triad.started_at + 1.2
    assert first.response_deadline == triad.started_at + 1.3
    assert second.response_deadline == pytest.approx(triad.started_at + 4.8)
    # The overall deadline cuts the third attempt short.
    assert third.response_deadline == triad.started_at + 9.0


def test_response_timeout_is_twelfth_of_ttl() -> None:
    triad = ScriptedTriad(ttl_s=36.0)
    triad.checkout()
    request = triad.requests_to("primary")[0]
    assert request.connect_deadline == triad.started_at + 1.2
    assert request.response_deadline == triad.started_at + 3


@pytest.mark.parametrize("ttl_s", [None, 12.0, 180.0])
def test_first_attempt_outlasts_syn_retransmission(ttl_s: float | None) -> None:
    """TCP resends a lost SYN after 1 s (RFC 6298). Meanwhile the other nodes are tried as usual."""
    triad = ScriptedTriad(ttl_s=ttl_s)
    triad.set_behavior("primary", slow_master(delay_s=1.05))
    assert triad.checkout().grant.term == 7
    assert triad.elapsed_s == 1.05
    assert triad.request_times("primary") == [0.0]
    assert triad.request_times("secondary")[0] == 0.05
    assert triad.requests_to("primary")[0].connect_deadline - triad.started_at > 1.1


def test_measured_latency_prevents_needless_requests_to_standbys() -> None:
    triad = ScriptedTriad()
    triad.set_behavior("primary", slow_master(delay_s=0.6))

    triad.checkout()
    assert triad.tracker.topology.round_trip_s == pytest.approx(0.6)

    counts_before = triad.request_counts()
    triad.checkout()
    assert triad.request_counts() - counts_before == {"primary": 1}
    # The timeout allows for two round trips.
    assert triad.requests_to("primary")[-1].response_deadline >= triad.runner.now + 1.2


def test_slow_master_succeeds_on_retry_with_longer_timeout() -> None:
    triad = make_triad(
        slow_master(delay_s=2.0), standby("primary", term=7), standby("primary", term=7)
    )
    assert triad.checkout(timeout_s=10.0).grant.term == 7
    # The first attempt times out after 1.3 s, and the retry follows 0.5 s later.
    assert triad.request_times("primary") == [0.0, 1.8]
    assert triad.elapsed_s == pytest.approx(3.8, abs=0.01)


def test_error_distinguishes_pending_long_poll_from_frozen_node() -> None:
    triad = make_triad(frozen(), electing(term=7), electing(term=7))
    detail_by_port = {
        probe.endpoint.port: probe.detail
        for probe in checkout_expecting_unavailable(triad, timeout_s=4.0).probes
    }
    assert detail_by_port == {
        27000: "no answer",
        27001: "held the request: no answer",
        27002: "held the request: no answer",
    }


def test_retry_interval_doubles_up_to_2_s() -> None:
    triad = make_triad(down(), down(), down())
    checkout_expecting_unavailable(triad, timeout_s=10.0)
    assert triad.request_times("primary") == [0.0, 0.5, 1.5, 3.5, 5.5, 7.5, 9.5]


def test_jitter_lengthens_retry_interval_by_up_to_25_percent() -> None:
    triad = make_triad(down(), down(), down(), random=1.0)
    checkout_expecting_unavailable(triad, timeout_s=10.0)
    assert triad.request_times("primary")[1] == 0.625


def test_node_gets_long_poll_again_once_it_responds() -> None:
    triad = make_triad(down(), down(), electing(term=7))
    triad.set_behavior_at(1.0, "secondary", electing(term=7))
    checkout_expecting_unavailable(triad, timeout_s=4.0)
    assert triad.request_times("secondary") == [0.0, 0.5, 1.5, 1.501]
    # A failed long poll ("0"), ordinary retries (None) until one gets a response, a new long poll.
    assert long_poll_terms(triad, "secondary") == ["0", None, None, "0"]


def test_failed_node_is_retried_without_long_poll() -> None:
    """A pending long poll would look the same as a dead node. None marks an ordinary request."""
    triad = make_triad(down(), down(), electing(term=7))
    checkout_expecting_unavailable(triad, timeout_s=4.0)
    assert long_poll_terms(triad, "secondary")[0] == "0"
    assert set(long_poll_terms(triad, "secondary")[1:]) == {None}


def test_previously_failed_master_is_tried_last() -> None:
    triad = make_triad(electing(term=7), electing(term=7), electing(term=7))
    triad.set_known_master()
    triad.tracker.update(NodeFailed(node=0, term=7))
    triad.set_behavior_at(0.3, "secondary", master(term=8))
    triad.checkout()

    assert triad.request_log == [
        (0.0, "secondary"),
        (0.05, "tertiary"),
        (0.1, "primary"),
        (0.101, "primary"),
    ]
    assert long_poll_terms(triad, "secondary") == ["7"]
    # The failed primary must respond to an ordinary request (None) before it gets a long poll.
    assert long_poll_terms(triad, "primary") == [None, "7"]


def test_master_is_found_again_after_brief_network_failure() -> None:
    """The master gets no long poll, which would take much longer to time out if it were dropped."""
    triad = make_triad(frozen(), standby("primary", term=7), standby("primary", term=7))
    triad.set_known_master()
    triad.tracker.update(NodeFailed(node=0, term=7))
    triad.set_behavior_at(0.5, "primary", master(term=7))

    assert triad.checkout(timeout_s=2.8).grant.term == 7
    assert triad.elapsed_s < 2
    assert set(long_poll_terms(triad, "primary")) == {None}


def test_master_failure_is_recorded_in_shared_topology() -> None:
    triad = make_triad(down(), electing(term=7), electing(term=7))
    triad.set_known_master()
    checkout_expecting_unavailable(triad, timeout_s=2.0)
    assert triad.tracker.topology.master is None
    assert triad.tracker.topology.failed_term == 7


# --- Redirects: a standby's hint about who is master ---


def test_redirect_to_new_master_is_followed_immediately() -> None:
    triad = make_triad(standby("secondary", term=8), master(term=8), standby("secondary", term=8))
    assert triad.checkout().grant.term == 8
    assert triad.request_log == [(0.0, "primary"), (0.001, "secondary")]
    # An ordinary request, not a long poll.
    assert long_poll_terms(triad, "secondary") == [None]


def test_circular_redirects_cause_no_request_storm() -> None:
    triad = make_triad(
        standby("secondary", term=8, parks_requests=False),
        standby("primary", term=8, parks_requests=False),
        standby("primary", term=8, parks_requests=False),
    )
    checkout_expecting_unavailable(triad, timeout_s=3.0)
    assert triad.request_log[:3] == [(0.0, "primary"), (0.001, "secondary"), (0.002, "primary")]
    assert triad.peak_request_rate() <= 6


def test_redirect_to_node_with_pending_long_poll_sends_no_request() -> None:
    """The tertiary redirects to the secondary, whose long poll from time 0 is still pending."""
    triad = make_triad(down(), electing(term=7), electing(term=7))
    triad.set_known_master()
    triad.set_behavior_at(0.4, "tertiary", standby("secondary", term=8))
    triad.set_behavior_at(0.5, "secondary", master(term=8))

    assert triad.checkout().grant.term == 8
    assert triad.request_times("secondary") == [0.0]


def test_redirect_to_electing_node_does_not_mark_it_as_master() -> None:
    triad = make_triad(down(), electing(term=7), electing(term=7))
    triad.set_known_master()
    triad.set_behavior_at(0.4, "tertiary", standby("secondary", term=8))
    checkout_expecting_unavailable(triad)
    # When its long poll expires, it gets another one, which still waits for a term after 7.
    assert long_poll_terms(triad, "secondary") == ["7", "7"]


def test_redirect_to_frozen_master_triggers_long_poll_for_next_term() -> None:
    """A new client knows no term (0), and learns the frozen master's term (7) from a standby."""
    triad = make_triad(frozen())
    triad.set_behavior_at(0.4, "secondary", master(term=8))
    triad.set_behavior_at(0.4, "tertiary", standby("secondary", term=8))

    assert triad.checkout().grant.term == 8
    assert long_poll_terms(triad, "secondary") == ["0", "7"]
    assert long_poll_terms(triad, "tertiary") == ["7"]
    assert triad.request_times("primary") == [0.0]
    assert triad.elapsed_s == 0.401


def test_redirect_to_master_that_refused_connection_is_not_followed() -> None:
    triad = make_triad(down())
    triad.set_behavior_at(0.3, "secondary", master(term=8))
    triad.checkout()
    # The redirect reveals the dead master's term, 7, so the next long poll waits for a later one.
    assert long_poll_terms(triad, "secondary") == ["0", "7"]
    assert triad.request_times("primary") == [0.0]


def test_redirects_with_ever_higher_terms_cause_no_request_storm() -> None:
    """Both standbys redirect to the dead primary, each time claiming a newer term."""
    triad = make_triad(down())
    terms = iter(range(8, 100_000))

    def redirect_with_next_term(
        _behavior: NodeBehavior, _request: PendingRequest, _now: float
    ) -> ScriptedResponse:
        body = {
            **sender_fields(term=next(terms), role="secondary"),
            **problem_body("not-master", master="primary"),
        }
        return ScriptedResponse(status=421, body=body)

    triad.set_behavior("secondary", master(8, redirect_with_next_term))
    triad.set_behavior("tertiary", master(8, redirect_with_next_term))
    checkout_expecting_unavailable(triad, timeout_s=5.0)

    assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S


def test_redirect_to_unknown_role_falls_back_to_trying_all_nodes() -> None:
    triad = make_triad(standby("nobody", term=8), master(term=8), electing(term=8))
    assert triad.checkout().grant.term == 8
    assert triad.request_log == [
        (0.0, "primary"),
        (0.001, "primary"),
        (0.001, "secondary"),
        (0.002, "tertiary"),
    ]
    # The primary's second request is a long poll for a master of any term.
    assert long_poll_terms(triad, "primary") == [None, "0"]


# --- Rejections ---


@pytest.mark.parametrize(
    "behavior",
    [
        no_quorum(term=7, parks_requests=False),
        electing(term=7, parks_requests=False),
        standby(None, term=7, parks_requests=False),
    ],
)
def test_nodes_that_reject_long_polls_are_retried_with_delay(behavior: NodeBehavior) -> None:
    triad = make_triad(behavior, behavior, behavior)
    checkout_expecting_unavailable(triad, timeout_s=5.0)
    assert triad.peak_request_rate() <= 5
    assert all(
        later - earlier >= 0.499 for earlier, later in pairwise(triad.request_times("tertiary")[1:])
    )


def test_expired_long_poll_is_repeated_immediately() -> None:
    triad = make_triad(down(), electing(term=7), electing(term=7))
    checkout_expecting_unavailable(triad, timeout_s=35.0)
    # A long poll lasts at most 30 s.
    assert triad.request_times("secondary") == [0.0, 30.001]


def test_timeout_on_reused_connection_is_retried_without_delay() -> None:
    """A firewall may have dropped the idle connection, while new ones still work."""
    triad = make_triad(frozen(), standby("primary", term=7), standby("primary", term=7))
    triad.set_known_master()
    triad.runner.has_idle_connection.add(0)
    triad.set_behavior_at(0.1, "primary", master(term=7))
    triad.checkout()

    # The first attempt times out after 1.3 s.
    assert triad.request_times("primary") == [0.0, 1.3]


def test_master_restarted_with_lower_term_causes_no_request_storm() -> None:
    triad = make_triad(no_quorum(term=0, parks_requests=False), electing(term=7), electing(term=7))
    triad.set_known_master()
    checkout_expecting_unavailable(triad, timeout_s=5.0)
    assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S
    assert triad.tracker.topology.master is None


def test_overloaded_master_is_retried_after_retry_after() -> None:
    """Overload causes no failover, so the other nodes are not tried."""
    triad = make_triad(overloaded(term=7, retry_after_s=2.0))
    triad.set_known_master()
    triad.set_behavior_at(1.0, "primary", master(term=7))
    triad.checkout()
    assert triad.request_log == [(0.0, "primary"), (2.001, "primary")]


def test_jitter_lengthens_retry_after_by_up_to_25_percent() -> None:
    triad = make_triad(overloaded(term=7, retry_after_s=2.0), random=1.0)
    triad.set_known_master()
    triad.set_behavior_at(1.0, "primary", master(term=7))
    triad.checkout()
    assert triad.request_times("primary") == [0.0, 2.501]


def test_zero_retry_after_falls_back_to_default_interval() -> None:
    triad = make_triad(overloaded(term=7, retry_after_s=0.0))
    triad.set_known_master()
    checkout_expecting_unavailable(triad, timeout_s=3.0)
    assert triad.request_times("primary")[:3] == [0.0, 0.501, 1.002]
    assert triad.request_counts() == {"primary": 6}


def test_overloaded_standby_does_not_delay_finding_master() -> None:
    """Any node may report overload, so that response does not identify the master."""
    triad = make_triad(
        overloaded(term=8, retry_after_s=3.0), master(term=8), standby("secondary", term=8)
    )
    assert triad.checkout().grant.term == 8
    assert triad.elapsed_s < 0.1


def test_redirect_to_overloaded_master_does_not_shorten_retry_after() -> None:
    triad = make_triad(overloaded(term=7, retry_after_s=2.0))
    triad.set_behavior_at(1.0, "primary", master(term=7))
    triad.checkout()
    assert triad.request_times("primary") == [0.0, 2.001]
    # Each standby redirects to the primary, and is retried at most every 0.5 s for 2 s.
    assert triad.request_counts()["secondary"] + triad.request_counts()["tertiary"] <= 2 + 8


def test_persistently_overloaded_master_raises_checkout_timeout() -> None:
    triad = make_triad(overloaded(term=7, retry_after_s=1.0))
    triad.set_known_master()
    error = checkout_expecting_unavailable(triad, timeout_s=3.0)
    assert isinstance(error, CheckoutTimeout)
    assert "overloaded" in str(error)


def test_denial_is_not_retried_on_other_nodes() -> None:
    """All nodes share one pool of seats."""
    triad = make_triad(denying_master(7, "seats-taken"), master(term=8))
    with pytest.raises(SeatsTaken):
        triad.checkout()
    assert triad.request_log == [(0.0, "primary")]


def test_unknown_server_error_moves_to_next_node() -> None:
    """The unknown problem type comes with status 500, which is a node failure and not a denial."""
    triad = make_triad(denying_master(7, "boiler-exploded"), master(term=8))
    assert triad.checkout().grant.term == 8


def test_bad_request_is_not_retried_on_other_nodes() -> None:
    triad = make_triad(denying_master(7, "bad-request"), master(term=8))
    with pytest.raises(ProtocolError, match="bad-request"):
        triad.checkout()
    assert triad.request_log == [(0.0, "primary")]


# --- Stale masters and other clusters ---


def test_grant_from_master_with_lower_term_is_ignored() -> None:
    """The current master may have given the seat to someone else."""
    triad = make_triad(master(term=6), standby("tertiary", term=7), electing(term=7))
    triad.set_known_master("secondary", term=7)
    error = checkout_expecting_unavailable(triad, timeout_s=3.0)

    assert any(probe.outcome == "stale master" for probe in error.probes)
    assert triad.progress.may_hold_seats
    assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S


def test_two_masters_in_same_term_are_both_rejected() -> None:
    triad = make_triad(frozen(), master(term=7), standby("secondary", term=7))
    triad.set_known_master("primary", term=7)
    error = checkout_expecting_unavailable(triad, timeout_s=3.0)

    assert triad.tracker.topology.disputed_term == 7
    assert "stale master" in str(error)
    assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S


def test_higher_term_resolves_conflict_between_two_masters() -> None:
    triad = make_triad(frozen(), master(term=7), standby("secondary", term=7))
    triad.set_known_master("primary", term=7)
    triad.set_behavior_at(1.0, "secondary", master(term=8))
    assert triad.checkout().grant.term == 8


def test_grant_from_single_node_of_other_cluster_is_ignored() -> None:
    """The primary's address leads to an unrelated cluster, whose master grants the seat.

    The client must wait for its own master, the secondary, which is down for one second.
    """
    triad = make_triad(
        master(term=99, cluster="other"), master(term=8), standby("secondary", term=8)
    )
    triad.set_known_master("secondary", term=7)
    triad.set_behavior("secondary", down())
    triad.set_behavior_at(1.0, "secondary", master(term=8))

    assert triad.checkout().grant.cluster == CLUSTER_ID
    assert triad.tracker.topology.term == 8


def test_error_from_node_of_other_cluster_is_ignored() -> None:
    """The primary's address leads to an unrelated cluster, whose master rejects the request.

    The client must wait for its own master, the secondary, which is down for 0.6 s.
    """
    triad = make_triad(
        denying_master(99, "bad-request", cluster="other"),
        master(term=8),
        standby("secondary", term=8),
    )
    triad.set_known_master("secondary", term=7)
    triad.set_behavior("secondary", down())
    triad.set_behavior_at(0.6, "secondary", master(term=8))

    assert triad.checkout().grant.term == 8
    # The connection to that node (index 0) is not reused.
    assert triad.runner.discarded_connections == {0}


def test_new_cluster_is_accepted_once_two_nodes_report_it() -> None:
    """The old cluster's higher term no longer counts."""
    triad = make_triad(
        master(term=3, cluster="new"),
        standby("primary", term=3, cluster="new"),
        standby("primary", term=3, cluster="new"),
    )
    triad.set_known_master("primary", term=100)
    result = triad.checkout()

    assert result.grant.cluster == "new"
    assert result.grant.term == 3
    # The generation counts cluster replacements.
    assert triad.tracker.topology.generation == 1
    assert triad.elapsed_s < 1.0


def test_cluster_replacement_resets_long_poll_term() -> None:
    """Long polls must stop waiting for a term after 100, which belongs to the old cluster.

    The new cluster is in term 3, and elects a master in term 4. "0" waits for any term.
    """
    triad = make_triad(
        down(),
        standby(None, term=3, parks_requests=False, cluster="new"),
        standby(None, term=3, parks_requests=False, cluster="new"),
    )
    triad.set_known_master("primary", term=100)
    triad.set_behavior_at(0.2, "secondary", replace(electing(term=3), cluster="new"))
    triad.set_behavior_at(0.2, "tertiary", replace(electing(term=3), cluster="new"))
    triad.set_behavior_at(1.5, "secondary", master(term=4, cluster="new"))

    assert triad.checkout().grant.term == 4
    assert triad.elapsed_s == 1.501
    assert long_poll_terms(triad, "secondary") == ["100", "0", "0"]


def test_new_cluster_id_of_single_server_is_accepted() -> None:
    """There is no second node that could confirm it."""
    triad = make_triad(master(term=1, cluster="new"), servers="27000@lic1")
    triad.set_known_master("primary", term=100)
    assert triad.checkout().grant.cluster == "new"


@pytest.mark.parametrize(
    "body", [b"", b"<html></html>", b"[]", b'{"node": 1}', b"\xff\xfe\x00", b'{"results": {}}']
)
def test_response_from_unrelated_service_moves_to_next_node(body: bytes) -> None:
    triad = make_triad(unrelated_service(body), master(term=8))
    assert triad.checkout().grant.term == 8
    assert triad.progress.may_hold_seats


@pytest.mark.parametrize(
    "failure_kind", [kind for kind in FailureKind if kind is not FailureKind.NOT_OURS]
)
def test_every_transport_failure_moves_to_next_node(failure_kind: FailureKind) -> None:
    triad = make_triad(
        failing_with(
            failure_kind, sent=failure_kind.value in ("reset", "cut short", "not HTTP", "timed out")
        ),
        master(term=8),
    )
    assert triad.checkout().grant.term == 8
    assert triad.elapsed_s < 0.01


# --- Errors and deadlines ---


def test_no_server_reachable_error_lists_every_server() -> None:
    triad = make_triad(down(), failing_with(FailureKind.NAME_UNKNOWN, sent=False), frozen())
    error = checkout_expecting_unavailable(triad)
    assert isinstance(error, NoServerReachable)

    for text in (
        "27000@lic1: refused",
        "27001@lic2: name unknown",
        "27002@lic3: timed out",
        "asked 7 times",
    ):
        assert text in str(error)
    assert triad.elapsed_s == 10.0
    assert error.code == -15
    assert {probe.endpoint.host for probe in error.probes} == {"lic1", "lic2", "lic3"}
    assert not any(probe.answered for probe in error.probes)


def test_request_that_was_never_sent_cannot_hold_seats() -> None:
    triad = make_triad(down(), failing_with(FailureKind.UNREACHABLE, sent=False), down())
    checkout_expecting_unavailable(triad)
    assert not triad.progress.may_hold_seats


@pytest.mark.parametrize(
    "failure_kind", [FailureKind.RESET, FailureKind.CUT_SHORT, FailureKind.TIMED_OUT]
)
def test_request_sent_without_response_may_hold_seats(failure_kind: FailureKind) -> None:
    triad = make_triad(down(), failing_with(failure_kind, sent=True), down())
    checkout_expecting_unavailable(triad)
    assert triad.progress.may_hold_seats


def test_client_assumes_it_may_hold_seats_after_inconclusive_rejection() -> None:
    """A deposed master may have stored the grant before it rejected the request.

    It reports this with ``may_have_acted``, so that the client knows to check the seats in.
    """
    deposed = NodeBehavior(
        term=7,
        rejection=problem_body("electing", master=None, may_have_acted=True),
        parks_requests=False,
    )
    triad = make_triad(deposed, electing(term=7), electing(term=7))
    with pytest.raises(TriadUnavailable):
        triad.checkout(timeout_s=0.0)
    assert triad.progress.may_hold_seats


def test_lone_surviving_node_raises_no_quorum() -> None:
    triad = make_triad(down(), no_quorum(term=7), down())
    error = checkout_expecting_unavailable(triad)
    assert isinstance(error, NoQuorum)
    assert "27001@lic2: no-quorum" in str(error)
    assert "27000@lic1: refused" in str(error)
    assert error.code == -97


def test_long_poll_expires_in_time_to_report_no_quorum() -> None:
    """Otherwise a node without a quorum looks the same as a dead one."""
    for is_master_known in (False, True):
        triad = make_triad(down(), no_quorum(term=7), down())
        if is_master_known:
            triad.set_known_master()
        assert isinstance(checkout_expecting_unavailable(triad, timeout_s=5.0), NoQuorum)


@pytest.mark.parametrize("is_master_known", [False, True])
def test_unresponsive_master_with_healthy_standbys_raises_timeout(
    is_master_known: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    """The standbys still follow the master, so only this client cannot reach it."""
    triad = make_triad(frozen())
    if is_master_known:
        triad.set_known_master()
    error = checkout_expecting_unavailable(triad)

    assert isinstance(error, CheckoutTimeout)
    assert error.code == -7
    assert triad.elapsed_s == 10.0


def test_frozen_master_and_lone_survivor_raise_no_quorum() -> None:
    triad = make_triad(frozen(), no_quorum(term=7), down())
    triad.set_known_master()
    assert isinstance(checkout_expecting_unavailable(triad), NoQuorum)


def test_checkout_fails_exactly_at_timeout() -> None:
    for timeout_s in (0.02, 0.3, 1.0, 2.5, 10.0, 65.0):
        triad = make_triad(frozen(), electing(term=7), frozen())
        checkout_expecting_unavailable(triad, timeout_s=timeout_s)
        assert triad.elapsed_s == timeout_s


def test_infinite_timeout_waits_for_next_master() -> None:
    triad = make_triad(down(), electing(term=7), electing(term=7))
    triad.set_behavior_at(100.0, "secondary", master(term=8))
    assert triad.checkout(timeout_s=float("inf")).grant.term == 8


# --- A timeout of zero ---


def test_zero_timeout_tries_each_node_once_without_long_poll() -> None:
    triad = make_triad(down(), electing(term=7), no_quorum(term=7))
    assert isinstance(checkout_expecting_unavailable(triad, timeout_s=0.0), NoQuorum)
    assert triad.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}
    assert [get_header(request, "Prefer") for request in triad.requests_to("secondary")] == [None]


def test_zero_timeout_follows_redirect() -> None:
    triad = make_triad(standby("secondary", term=8), master(term=8))
    assert triad.checkout(timeout_s=0.0).grant.term == 8


def test_zero_timeout_tries_each_node_once_despite_circular_redirects() -> None:
    triad = make_triad(
        standby("secondary", term=8), standby("primary", term=8), standby("primary", term=8)
    )
    checkout_expecting_unavailable(triad, timeout_s=0.0)
    assert triad.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_zero_timeout_does_not_wait_for_overloaded_node() -> None:
    triad = make_triad(overloaded(term=7, retry_after_s=30.0), electing(term=7), electing(term=7))
    triad.set_known_master()
    checkout_expecting_unavailable(triad, timeout_s=0.0)
    assert triad.elapsed_s < 0.1
    assert triad.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_zero_timeout_fails_after_one_attempt_at_frozen_nodes() -> None:
    triad = make_triad(frozen(), frozen(), frozen())
    assert isinstance(checkout_expecting_unavailable(triad, timeout_s=0.0), NoServerReachable)
    # The last attempt starts after 50 ms, and times out after 1.3 s.
    assert triad.elapsed_s == 1.35


# --- Servers without a port ---


def test_unspecified_port_is_found_among_ten_defaults_and_cached() -> None:
    triad = make_triad(master(term=7), servers="@lic1,@lic2,@lic3")
    triad.listening_ports[0] = 27004

    triad.checkout()
    assert sorted(request.endpoint.port or 0 for request in triad.requests_to("primary")) == list(
        range(27000, 27010)
    )
    assert triad.tracker.topology.nodes[0].port == 27004
    assert triad.request_counts() == {"primary": 10}

    triad.checkout()
    assert len(triad.requests_to("primary")) == 11


def test_refused_ports_do_not_mark_node_as_failed_during_port_scan() -> None:
    """Without a configured port, the client tries 27000 to 27009, and nine of them refuse."""
    triad = make_triad(
        electing(term=7), electing(term=7), electing(term=7), servers="@lic1,@lic2,@lic3"
    )
    triad.listening_ports[0] = 27009
    triad.set_behavior_at(0.2, "primary", master(term=8))
    assert triad.checkout().grant.term == 8
    assert triad.elapsed_s < 0.3


def test_unresponsive_ports_do_not_delay_retry_on_discovered_port() -> None:
    """Once one of the ten default ports responds, the requests to the others are cancelled."""
    triad = make_triad(
        electing(term=7, parks_requests=False), down(), down(), servers="@lic1,@lic2,@lic3"
    )
    triad.listening_ports[0] = 27004
    triad.wrong_port_outcome = NO_RESPONSE
    triad.set_behavior_at(0.3, "primary", master(term=8))

    assert triad.checkout().grant.term == 8
    assert triad.elapsed_s < 0.6


def test_server_restarted_on_other_default_port_is_found_again() -> None:
    triad = make_triad(master(term=7), servers="@lic1")
    triad.listening_ports[0] = 27000
    triad.checkout()
    triad.listening_ports[0] = 27001
    triad.checkout()

    assert triad.tracker.topology.nodes[0].port == 27001


def test_port_scan_skips_server_of_other_cluster() -> None:
    """Another product's license server may run on the same host, and respond first."""
    triad = make_triad(
        down(), electing(term=7), electing(term=7), servers="@lic1,27001@lic2,27002@lic3"
    )
    triad.set_known_master("secondary", term=7)

    def serve_by_port(
        behavior: NodeBehavior, request: PendingRequest, _now: float
    ) -> ScriptedResponse:
        """Grant immediately as an unrelated cluster on port 27000, and later as ours elsewhere."""
        if request.endpoint.port == 27000:
            return ScriptedResponse(
                status=201, body={**sender_fields(cluster="other"), **grant_body("id-1")}
            )
        return ScriptedResponse(
            status=201,
            body={**sender_fields(term=behavior.term), **grant_body("id-1")},
            after_s=0.01,
        )

    triad.set_behavior("primary", master(8, serve_by_port))
    triad.set_behavior("secondary", down())

    assert triad.checkout().grant.cluster == CLUSTER_ID
    assert triad.elapsed_s < 0.1


# --- Events and results of the flow ---


def test_spurious_wakeups_cause_no_extra_requests() -> None:
    triad = make_triad(down(), electing(term=7), electing(term=7))
    triad.set_known_master()
    task = triad.spawn(triad.checkout_flow())
    for tenth in range(1, 30):
        triad.runner.call_at(triad.started_at + tenth / 10, lambda: triad.runner.wake(task))
    triad.set_behavior_at(3.0, "secondary", master(term=8))
    triad.runner.run_until(triad.started_at + 4.0)

    assert task.is_done
    assert task.error is None
    assert triad.request_times("secondary") == [0.0]


def test_failure_of_unknown_request_id_is_ignored() -> None:
    """A request may fail just before it is cancelled."""
    triad = make_triad()
    flow = send_to_master(
        make_checkout_request(), triad.context, now=triad.started_at, deadline=triad.started_at + 5
    )
    assert len(next(flow).start) == 1

    step = flow.send(
        RequestFailure(
            request_id=99, now=triad.started_at + 0.01, kind=FailureKind.RESET, sent=True, detail=""
        )
    )
    assert step.start == ()
    assert step.cancel == ()
    # The timer for trying the second node is unchanged.
    assert step.wake_at == triad.started_at + 0.05


def test_result_has_send_time_of_successful_request() -> None:
    """A lease counts from that time. Here the second request, sent after 50 ms, succeeds."""
    triad = make_triad(frozen(), electing(term=7), electing(term=7))
    triad.set_behavior_at(0.4, "secondary", master(term=8))
    result = triad.run(
        send_to_master(
            RenewRequest(ids=("a",)),
            triad.context,
            now=triad.runner.now,
            deadline=triad.runner.now + 5,
        )
    )

    assert isinstance(result, MasterResponse)
    assert isinstance(result.reply, RenewReply)
    assert result.node == 1
    assert round(result.sent_at - triad.started_at, 3) == 0.05
    assert round(result.now - triad.started_at, 3) == 0.401


def test_refused_connections_report_request_as_unprocessed() -> None:
    triad = make_triad(down(), down(), down())
    result = triad.run(
        send_to_master(
            make_checkout_request(),
            triad.context,
            now=triad.runner.now,
            deadline=triad.runner.now + 2,
        )
    )
    assert isinstance(result, MasterUnavailableResult)
    assert result.responding_nodes == 0
    assert result.master_reported is False
    assert result.may_have_acted is False
    assert result.took_s == 2.0


@pytest.mark.parametrize("remaining_s, retry_outcomes", [(0.001, []), (0.2, ["timed out"])])
def test_error_omits_retry_that_had_no_time_to_connect(
    remaining_s: float, retry_outcomes: list[str]
) -> None:
    """The retry starts at 0.5 s. If the deadline is only 1 ms later, its timeout means nothing."""
    triad = make_triad(down(), servers="27000@lic1")
    connect_timeout = failing_with(FailureKind.TIMED_OUT, sent=False, after_s=remaining_s / 2)
    triad.runner.call_later(0.1, lambda: triad.set_behavior("primary", connect_timeout))
    error = checkout_expecting_unavailable(triad, timeout_s=0.5 + remaining_s)

    assert len(triad.request_log) == 2
    assert [probe.outcome for probe in error.probes] == ["refused", *retry_outcomes]
