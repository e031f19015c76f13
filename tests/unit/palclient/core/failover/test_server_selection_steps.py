"""How the search for the master reacts to one response, failure or timer at a time."""

from dataclasses import replace
from math import inf
from unittest.mock import Mock

import pytest

from palclient.core.failover.retry import RetryPolicy
from palclient.core.failover.search_limits import (
    CONFIG_CHECKS_PER_TIMEOUT,
    DEADLINE_GRACE_S,
    MIN_STAGGERED_STARTS,
    NO_RESPONSE_POLL_INTERVAL_S,
    NO_RESPONSE_THRESHOLD_S,
)
from palclient.core.flow import FailureKind
from palclient.core.wire.protocol import MAX_IDS, RenewRequest
from tests.support.simulated.manual_search import (
    CHECKOUT,
    ELECTING,
    GRANT,
    PRIMARY,
    SECONDARY,
    STARTED_AT,
    TERTIARY,
    SteppedMasterSearch,
    make_tracker,
    redirect_to,
)
from tests.support.simulated.scripted_triad import (
    get_header,
    problem_body,
)

OVERLOADED = problem_body("overloaded", retry_after_s=2)
KEY_REJECTED = problem_body("unauthorized", status=401, term=0)
STALE_GRANT = GRANT | {"term": 3}

# --- Retries ---


@pytest.mark.parametrize(
    "kind, failure_fields, retry_at_s",
    [
        (FailureKind.RESET, {}, 0.5),
        (FailureKind.RESET, {"reused_connection": True}, 0),
        (FailureKind.GATEWAY, {"reused_connection": True}, 0.5),
        (FailureKind.GATEWAY, {"retry_after_s": 3}, 3),
    ],
)
def test_retry_delay_depends_on_connection_reuse_and_retry_after(kind, failure_fields, retry_at_s):
    search = SteppedMasterSearch()
    search.fail(PRIMARY, kind, **failure_fields)
    search.run_to_deadline()
    assert search.request_times(PRIMARY) == [0, retry_at_s]


@pytest.mark.parametrize(
    "body",
    [
        GRANT | {"term": "invalid"},
        GRANT | {"cluster": "other"},
        redirect_to("secondary"),
        redirect_to("primary") | {"cluster": "other"},
    ],
)
def test_node_with_unusable_response_is_retried_after_minimum_delay(body):
    search = SteppedMasterSearch(policy=RetryPolicy(probe_s=0.75))
    search.respond(PRIMARY, body)
    search.run_to_deadline()
    assert search.request_times(PRIMARY) == [0, 0.75]


def test_wait_strategy_receives_time_since_search_started():
    policy = RetryPolicy(wait=lambda state: state.seconds_since_start)
    search = SteppedMasterSearch(policy=policy, timeout_s=1000)
    search.advance_to(200)
    search.fail(PRIMARY)
    search.run_to_deadline()
    # The strategy returns the elapsed time, so the failure at 200 s is retried 200 s later.
    assert search.request_times(PRIMARY) == [0, 400]


@pytest.mark.parametrize(
    "kind, sent, expected_limit",
    [
        (FailureKind.TIMED_OUT, True, 2),
        (FailureKind.TIMED_OUT, False, MAX_IDS),
        (FailureKind.RESET, True, MAX_IDS),
    ],
)
def test_batch_limit_shrinks_only_if_sent_request_times_out(kind, sent, expected_limit):
    # A timeout halves this batch of four IDs.
    search = SteppedMasterSearch(request=RenewRequest(ids=("a", "b", "c", "d")))
    search.fail(PRIMARY, kind, sent=sent)
    assert search.tracker.topology.batch.limit == expected_limit


def test_long_poll_leaves_time_for_round_trip_before_deadline():
    search = SteppedMasterSearch(make_tracker(round_trip_s=0.9), timeout_s=10)
    search.fail(PRIMARY)
    long_poll = search.requests[-1]
    # 10 s minus the round trip and a 0.25 s margin, rounded down to whole seconds.
    assert get_header(long_poll, "Prefer") == "wait=8"
    assert 8 < long_poll.response_deadline - STARTED_AT <= 10


@pytest.mark.parametrize("rejected_at_s, retry_at_s", [(0.25, 0.75), (0.5, 0.5), (0.75, 0.75)])
def test_long_poll_is_resent_immediately_at_most_once_per_retry_delay(rejected_at_s, retry_at_s):
    """The secondary redirects twice to the failed primary. The retry delay is 0.5 s."""
    search = SteppedMasterSearch()
    search.fail(PRIMARY)
    search.respond(SECONDARY, redirect_to("primary"), term=7)
    search.advance_to(rejected_at_s)
    search.respond(SECONDARY, redirect_to("primary"), term=8)
    search.run_to_deadline()
    assert search.request_times(SECONDARY) == [0, 0, retry_at_s]


@pytest.mark.parametrize("master", [PRIMARY, None])
@pytest.mark.parametrize("term", [1, 1000])
def test_standbys_wait_for_term_after_that_of_failed_master(master, term):
    search = SteppedMasterSearch(make_tracker(master=master, term=term))
    search.fail(PRIMARY)
    search.respond(SECONDARY, redirect_to("primary"), term=term)
    assert search.long_poll_terms(TERTIARY) == [str(term)]


def test_search_without_deadline_sets_no_timer_while_all_nodes_are_busy():
    search = SteppedMasterSearch(timeout_s=inf)
    search.advance_to(1)
    assert search.step.wake_at is None


# --- Redirects ---


@pytest.mark.parametrize("timeout_s", [0, 10])
def test_named_master_gets_head_start_over_remaining_node(timeout_s):
    """After a redirect, the named master is tried immediately, and the other node 50 ms later."""
    search = SteppedMasterSearch(timeout_s=timeout_s)
    search.respond(PRIMARY, redirect_to("tertiary"))
    search.advance_to(0.2)
    assert search.request_times(TERTIARY) == [0]
    assert search.request_times(SECONDARY) == [0.05]


@pytest.mark.parametrize("term, is_followed", [(6, False), (7, False), (8, True)])
def test_redirect_is_followed_only_for_term_after_failed_term(term, is_followed):
    search = SteppedMasterSearch(make_tracker(failed_term=7))
    search.respond(PRIMARY, redirect_to("tertiary"), term=term)
    assert search.requests[-1].node == (TERTIARY if is_followed else SECONDARY)


def test_failure_of_named_master_marks_its_term_as_failed():
    search = SteppedMasterSearch()
    search.respond(PRIMARY, redirect_to("tertiary"), term=8)
    search.fail(TERTIARY)
    assert search.tracker.topology.failed_term == 8


@pytest.mark.parametrize("timeout_s, expected_s", [(10, 2.05), (0, 0)])
def test_redirect_to_overloaded_master_pauses_others_if_retries_remain(timeout_s, expected_s):
    """Once a standby confirms that the overloaded node is master, others wait for its retry.

    With a timeout of zero, the master is not retried, so there is nothing to wait for.
    """
    search = SteppedMasterSearch(timeout_s=timeout_s)
    search.respond(PRIMARY, problem_body("overloaded", retry_after_s=2))
    search.respond(SECONDARY, redirect_to("primary"))
    search.run_to_deadline()
    assert search.request_times(TERTIARY) == [expected_s]


@pytest.mark.parametrize("redirected_at_s, retry_at_s", [(0.4, 0.8), (0.5, 0.5), (0.6, 0.6)])
def test_redirect_to_same_node_is_followed_once_per_retry_delay(redirected_at_s, retry_at_s):
    """The retry delay is 0.5 s. Without a redirect, the secondary is retried at 0.8 s."""
    search = SteppedMasterSearch()
    search.respond(PRIMARY, redirect_to("secondary"), term=7)
    search.advance_to(0.3)
    # This response is unusable, so the secondary is scheduled for a retry.
    search.respond(SECONDARY, ELECTING, cluster="other")

    search.advance_to(redirected_at_s)
    search.respond(TERTIARY, redirect_to("secondary"), term=8)
    search.run_to_deadline()
    assert search.request_times(SECONDARY) == [0, retry_at_s]


# --- Stopping early ---


@pytest.mark.parametrize(
    "body, should_stop", [(KEY_REJECTED, True), (ELECTING, False), (problem_body("unknown"), False)]
)
def test_rejected_access_key_stops_search_once_other_nodes_fail(body, should_stop):
    search = SteppedMasterSearch()
    search.respond(PRIMARY, body)
    search.fail(SECONDARY)
    assert search.result is None

    search.fail(TERTIARY)
    assert (search.result is not None) is should_stop


@pytest.mark.parametrize(
    "unlicensed_count, is_missing", [(0, False), (1, False), (2, True), (3, True)]
)
def test_search_stops_if_most_nodes_have_no_license_for_feature(unlicensed_count, is_missing):
    search = SteppedMasterSearch()
    for node in (PRIMARY, SECONDARY, TERTIARY):
        search.fail(node, FailureKind.NOT_SIGNED, is_feature_missing=node < unlicensed_count)
    result = search.run_to_deadline()
    assert result.is_feature_missing is is_missing
    assert (result.took_s == 0) is is_missing


@pytest.mark.parametrize("unlicensed_count, is_master_denial", [(2, False), (1, True)])
def test_silent_node_does_not_use_up_timeout_of_missing_edition(unlicensed_count, is_master_denial):
    request = replace(CHECKOUT, is_tentative=True)
    search = SteppedMasterSearch(request=request, on_no_response=lambda: False)
    evidence = {"is_feature_missing": True, "is_master_denial": is_master_denial}
    for node in range(unlicensed_count):
        search.fail(node, FailureKind.NOT_SIGNED, **evidence)
    result = search.run_to_deadline()
    assert result.is_feature_missing
    assert result.took_s == pytest.approx(NO_RESPONSE_THRESHOLD_S, abs=0.11)


def test_edition_is_skipped_immediately_if_master_and_standby_have_no_license_for_it():
    """Otherwise, the dialog would appear at every start while the third server is switched off."""
    search = SteppedMasterSearch(request=replace(CHECKOUT, is_tentative=True))
    search.fail(PRIMARY, FailureKind.NOT_SIGNED, is_feature_missing=True, is_master_denial=True)
    search.fail(SECONDARY, FailureKind.NOT_SIGNED, is_feature_missing=True)
    result = search.run_to_deadline()
    assert result.is_feature_missing
    assert result.took_s == 0


def test_standby_does_not_wait_for_new_master_after_denial_of_missing_feature():
    search = SteppedMasterSearch(make_tracker(master=PRIMARY))
    search.fail(PRIMARY, FailureKind.NOT_SIGNED, is_feature_missing=True, is_master_denial=True)
    assert search.long_poll_terms(SECONDARY) == ["0"]


def test_edition_is_not_missing_if_only_one_standby_has_no_license_for_it():
    search = SteppedMasterSearch(request=replace(CHECKOUT, is_tentative=True))
    search.fail(PRIMARY, FailureKind.NOT_SIGNED, is_feature_missing=True)
    result = search.run_to_deadline()
    assert not result.is_feature_missing
    assert result.took_s >= 10


def test_feature_is_not_missing_if_one_licensed_node_responds():
    search = SteppedMasterSearch(make_tracker(master=PRIMARY))
    for node in (PRIMARY, SECONDARY):
        search.fail(node, FailureKind.NOT_SIGNED, is_feature_missing=True)
    search.respond(TERTIARY, ELECTING)
    assert not search.run_to_deadline().is_feature_missing
    assert search.tracker.topology.master == PRIMARY  # It still serves other features.


@pytest.mark.parametrize(
    "timeout_s, first_check_s, interval_s",
    [
        (100, NO_RESPONSE_THRESHOLD_S, NO_RESPONSE_POLL_INTERVAL_S),
        (0.8, 0.8 / MIN_STAGGERED_STARTS, 0.8 / CONFIG_CHECKS_PER_TIMEOUT),
    ],
)
def test_search_without_responses_polls_configuration_until_it_changes(
    timeout_s, first_check_s, interval_s
):
    """The third check finds changed settings, which ends the search before its timeout."""
    has_config_changed = Mock(side_effect=[False, False, True])
    search = SteppedMasterSearch(timeout_s=timeout_s, on_no_response=has_config_changed)
    assert search.run_to_deadline().took_s == pytest.approx(first_check_s + 2 * interval_s)


def test_configuration_is_checked_as_soon_as_every_node_has_failed():
    has_config_changed = Mock(return_value=True)
    search = SteppedMasterSearch(on_no_response=has_config_changed)
    search.fail(PRIMARY)
    search.fail(SECONDARY)
    has_config_changed.assert_not_called()

    search.fail(TERTIARY)
    assert search.result.took_s == 0


# --- Results ---


def test_requests_pending_at_deadline_are_reported_as_timed_out():
    result = SteppedMasterSearch(timeout_s=200).run_to_deadline()

    assert result.took_s == pytest.approx(200 + DEADLINE_GRACE_S)
    # The nodes may have executed the requests, but their silence suggests no specific cause.
    assert result.may_have_acted
    assert not result.may_be_rolled_back
    assert not result.is_feature_missing
    # The nodes are tried 50 ms apart. All but the first get a long poll.
    assert [probe.began_s for probe in result.probes] == pytest.approx([0, 0.05, 0.1])
    assert ["held" in probe.detail for probe in result.probes] == [False, True, True]
    for probe in result.probes:
        assert probe.outcome == "timed out"
        assert not probe.answered
        assert probe.began_s + probe.took_s == pytest.approx(result.took_s)


def test_connect_timeout_of_first_attempt_is_reported_despite_short_timeout():
    """A retry that had no time to connect is omitted from the error, but a first attempt is not."""
    search = SteppedMasterSearch(timeout_s=0.01)
    search.fail(PRIMARY, FailureKind.TIMED_OUT, sent=False)
    assert search.run_to_deadline().probes[0].endpoint == search.requests[0].endpoint


def result_of_only_response(body, **topology_fields):
    """Try each node once: the primary responds with ``body``, and all other requests fail."""
    search = SteppedMasterSearch(make_tracker(**topology_fields), timeout_s=0)
    search.respond(PRIMARY, body)
    while search.in_flight:
        oldest_request = next(iter(search.in_flight.values()))
        search.fail(oldest_request.node)
    return search.result


@pytest.mark.parametrize(
    "body, expected",
    [
        (ELECTING, False),
        (ELECTING | {"may_have_acted": True}, True),
        (ELECTING | {"cluster": "other"}, False),
        (ELECTING | {"cluster": "other", "may_have_acted": True}, True),
        (GRANT | {"cluster": "other"}, True),
        (GRANT | {"term": "invalid"}, True),
        (STALE_GRANT, True),
    ],
)
def test_failure_reports_whether_node_may_have_executed_request(body, expected):
    assert result_of_only_response(body).may_have_acted is expected


@pytest.mark.parametrize(
    "body, known_term, reported_term, outcome",
    [
        (ELECTING, 0, 0, "electing"),
        (ELECTING, 0, 3, "another cluster"),
        (ELECTING, 7, 0, "another cluster"),
        (GRANT, 0, 0, "another cluster"),
    ],
)
@pytest.mark.parametrize("cluster", ["0000", "ffff"])
def test_cluster_mismatch_is_reported_unless_both_ids_are_provisional(
    body, known_term, reported_term, outcome, cluster
):
    """Before the first election (term 0), IDs differ anyway, so the node's error is reported."""
    foreign_body = body | {"cluster": cluster, "term": reported_term}
    probe = result_of_only_response(foreign_body, term=known_term).probes[0]
    assert probe.outcome == outcome
    assert probe.answered


@pytest.mark.parametrize(
    "body, master, expected",
    [
        (OVERLOADED, PRIMARY, True),
        (OVERLOADED, None, False),
        (redirect_to("secondary"), None, True),
        (ELECTING, PRIMARY, False),
        (problem_body("unknown"), PRIMARY, False),
    ],
)
def test_failure_reports_whether_response_showed_that_master_exists(body, master, expected):
    result = result_of_only_response(body, master=master)
    assert result.master_reported is expected
    assert result.probes[0].answered


@pytest.mark.parametrize(
    "body, expected", [(STALE_GRANT, True), (ELECTING | {"term": 3}, False), (ELECTING, False)]
)
def test_only_master_with_outdated_term_suggests_rollback(body, expected):
    """A grant in a term below the known one (7) may mean that the servers were restored."""
    result = result_of_only_response(body, term=7)
    assert result.may_be_rolled_back is expected
    assert not result.is_rollback_pending  # No majority follows that master.


@pytest.mark.parametrize(
    "kind, has_valid_response, expected",
    [
        (FailureKind.NOT_SIGNED, False, True),
        (FailureKind.NOT_SIGNED, True, False),
        (FailureKind.GATEWAY, False, False),
    ],
)
def test_failure_reports_whether_all_responses_were_unsigned(kind, has_valid_response, expected):
    search = SteppedMasterSearch()
    search.fail(PRIMARY, kind)
    if has_valid_response:
        search.respond(SECONDARY, ELECTING)
    assert search.run_to_deadline().is_only_unsigned is expected


@pytest.mark.parametrize("granting_node, expected", [(PRIMARY, False), (SECONDARY, True)])
def test_cancelled_request_may_have_acted_unless_it_was_long_poll(granting_node, expected):
    """The primary has an ordinary request pending, and the other nodes have long polls."""
    search = SteppedMasterSearch()
    search.advance_to(0.2)
    search.respond(granting_node, GRANT)
    assert search.result.may_have_acted is expected


def test_long_poll_may_have_acted_if_another_node_rejects_request_as_invalid():
    search = SteppedMasterSearch()
    search.advance_to(0.06)
    search.respond(PRIMARY, problem_body("bad-request"))
    assert search.result.may_have_acted


def test_long_poll_cancelled_by_cluster_replacement_may_have_acted():
    """The tertiary may be the new cluster's master."""
    search = SteppedMasterSearch()
    search.advance_to(9.9)
    search.respond(PRIMARY, ELECTING, cluster="other")
    search.respond(SECONDARY, ELECTING, cluster="other")
    for request in list(search.in_flight.values()):
        search.fail(request.node)
    assert search.run_to_deadline().may_have_acted


def test_cluster_replacement_resends_request_that_may_have_been_executed():
    """The client switches to a new cluster while its request to the primary is pending.

    It must send that request again, and report that the first one may have taken a seat.
    """
    search = SteppedMasterSearch()
    search.advance_to(0.2)
    for node in (SECONDARY, TERTIARY):
        search.respond(node, ELECTING, cluster="new")
    search.respond(PRIMARY, GRANT, cluster="new")

    assert search.request_times(PRIMARY) == [0, 0.2]
    assert search.result.may_have_acted


@pytest.mark.parametrize("responded_at_s, status_count", [(1, 3), (10, 0), (10.01, 0)])
def test_stale_master_triggers_status_requests_only_before_deadline(responded_at_s, status_count):
    """A grant in an outdated term makes the client query all three nodes, to detect a restore."""
    search = SteppedMasterSearch(timeout_s=10)
    search.advance_to(responded_at_s)
    search.respond(PRIMARY, STALE_GRANT)
    search.run_to_deadline()
    paths = [pending.request.target for pending in search.requests]
    assert paths.count("/v1/status") == status_count


@pytest.mark.parametrize(
    "kind, expected", [(FailureKind.TIMED_OUT, True), (FailureKind.RESET, False)]
)
def test_failed_long_poll_is_described_as_held_only_if_it_timed_out(kind, expected):
    """The error says that a node "held" the request only if the node may have been waiting."""
    search = SteppedMasterSearch()
    search.respond(PRIMARY, ELECTING)  # The client follows up with a long poll.
    search.fail(PRIMARY, kind, sent=True)
    long_poll_probe = search.run_to_deadline().probes[1]
    assert ("held" in long_poll_probe.detail) is expected
