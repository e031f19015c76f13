"""When a search asks a standby to relay its request. The primary is master in term 7."""

import re
from math import inf

import pytest

from palclient.core.failover.retry import RetryPolicy
from palclient.core.failover.topology import NodeResponded
from palclient.core.flow import FailureKind
from palclient.core.wire.protocol import CheckinRequest, RelayTarget, RenewRequest
from palclient.core.wire.status_request import StatusRequest
from palclient.models import ROLES, Role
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
    relays_to,
)
from tests.support.simulated.scripted_triad import get_header, make_node_info, problem_body

OFFER = redirect_to("primary") | relays_to("primary")
RELAYED = relays_to("primary", relayed=True)
DENIAL = problem_body("seats-taken")
OVERLOADED = problem_body("overloaded", retry_after_s=2)
RENEWAL = RenewRequest(ids=("id-1",))
CHECKIN = CheckinRequest(ids=("id-1",))
ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")


def search_with_master(**options):
    return SteppedMasterSearch(make_tracker(master=PRIMARY), **options)


def record_relay(tracker, master_tried_at, node=SECONDARY):
    """Imitate another search of the same client, whose request ``node`` has relayed."""
    target = RelayTarget(node="27000@primary", role=Role.PRIMARY)
    role = ROLES[node or SECONDARY]
    sender = make_node_info(role=role)._replace(relays_to=target, is_relayed=True)
    response = NodeResponded(node=node, port=27000 + node, sender=sender, is_master=False)
    tracker.update(response._replace(master_tried_at=master_tried_at))
    return tracker


def search_with_relay(tried_ago_s=1, node=SECONDARY, **options):
    tracker = record_relay(make_tracker(), STARTED_AT - tried_ago_s, node)
    return SteppedMasterSearch(tracker, **options)


def relay_fields(search, node, name):
    """Return a number from the Relay header of each request to ``node``, or None without one."""
    headers = [get_header(request, "Relay") for request in search.requests if request.node == node]
    return [header and int(re.search(rf"{name}=(-?\d+)(,|$)", header)[1]) for header in headers]


def delays_ms(search, node):
    return relay_fields(search, node, "after")


# --- The master's grace period ---


@pytest.mark.parametrize(
    "options, secondary_ms, tertiary_ms",
    [
        ({}, 700, 850),
        ({"request": RENEWAL}, 1000, 1150),
        ({"ttl_s": 8.4}, 350, 400),
        ({"timeout_s": 1.4}, 350, 400),
    ],
)
def test_standbys_relay_after_grace_period_of_slow_master(options, secondary_ms, tertiary_ms):
    search = search_with_master(**options)
    search.advance_to(0.2)
    assert delays_ms(search, PRIMARY) == [None]
    assert delays_ms(search, SECONDARY) == [secondary_ms]
    assert delays_ms(search, TERTIARY) == [tertiary_ms]
    assert relay_fields(search, SECONDARY, "term") == [7]
    assert search.long_poll_terms(SECONDARY) == ["7"]


@pytest.mark.parametrize("reused_connection, delay_ms", [(False, 0), (True, 700)])
def test_failure_of_new_connection_ends_grace_period(reused_connection, delay_ms):
    search = search_with_master()
    search.fail(PRIMARY, FailureKind.RESET, reused_connection=reused_connection)
    assert delays_ms(search, SECONDARY) == [delay_ms]


def test_tertiary_relays_immediately_if_both_other_nodes_fail():
    search = search_with_master()
    search.fail(PRIMARY)
    search.fail(SECONDARY)
    assert delays_ms(search, TERTIARY) == [0]


@pytest.mark.parametrize("offered_at_s, delay_ms", [(0.3, 400), (0.9, 0)])
def test_grace_period_runs_from_request_to_master(offered_at_s, delay_ms):
    search = SteppedMasterSearch()
    search.advance_to(offered_at_s)
    search.respond(SECONDARY, OFFER | relays_to("primary", "27000@LIC1"))
    assert delays_ms(search, SECONDARY) == [None, delay_ms]


def test_short_grace_period_remains_while_another_node_may_be_master():
    """SERVERNAME may be out of order, so the silent third entry could be the primary."""
    search = SteppedMasterSearch()
    search.fail(PRIMARY)
    search.respond(SECONDARY, OFFER)
    search.advance_to(0.2)
    assert search.request_times(SECONDARY) == [0, 0.05]
    assert delays_ms(search, SECONDARY) == [None, 100]


@pytest.mark.parametrize("elected_at_s, times, delay_ms", [(0.2, [0], 0), (0.4, [0, 0.4], 700)])
def test_new_master_is_retried_if_its_failure_predates_election(elected_at_s, times, delay_ms):
    search = search_with_master()
    search.fail(PRIMARY)
    search.advance_to(elected_at_s)
    search.respond(SECONDARY, OFFER | relays_to("primary", "27000@lic1"), term=8)
    assert search.request_times(PRIMARY) == times
    assert delays_ms(search, SECONDARY) == [0, delay_ms]
    assert relay_fields(search, SECONDARY, "term") == [7, 8]


@pytest.mark.parametrize("elected_at_s, delay_ms", [(0.5, 300), (3, 700)])
def test_grace_period_restarts_for_master_elected_during_long_poll(elected_at_s, delay_ms):
    search = search_with_master()
    search.advance_to(elected_at_s)
    offer = redirect_to("tertiary") | relays_to("tertiary", "27002@lic3")
    search.respond(SECONDARY, offer, term=8)
    assert delays_ms(search, SECONDARY) == [700, delay_ms]


def test_copies_share_call_number_that_differs_between_searches():
    first = search_with_master()
    first.advance_to(0.2)
    second = search_with_master(started_at=STARTED_AT + 0.001)
    second.fail(PRIMARY)
    assert relay_fields(first, SECONDARY, "call") == relay_fields(first, TERTIARY, "call")
    assert relay_fields(first, SECONDARY, "call") != relay_fields(second, SECONDARY, "call")
    assert 0 < relay_fields(first, SECONDARY, "call")[0] <= 10**9


# --- Offers ---


@pytest.mark.parametrize("term", [0, 7])
def test_no_relay_is_requested_without_offer_or_failed_master(term):
    search = SteppedMasterSearch(make_tracker(term=term))
    search.advance_to(1)
    assert delays_ms(search, SECONDARY) == [None]


def test_offer_is_accepted_after_each_possible_master_has_had_its_turn():
    search = SteppedMasterSearch()
    search.respond(PRIMARY, redirect_to("secondary") | relays_to("secondary"), took_s=0.02)
    search.advance_to(0.3)
    assert search.request_times(PRIMARY) == [0, 0.14]
    assert relay_fields(search, PRIMARY, "term") == [None, 7]
    assert delays_ms(search, SECONDARY) == [None]


def test_offer_in_reply_to_relay_request_does_not_cause_busy_loop():
    search = search_with_master()
    search.fail(PRIMARY)
    search.respond(SECONDARY, OFFER)
    search.advance_to(0.39)
    assert search.request_times(SECONDARY) == [0]


def test_offer_from_outdated_term_is_ignored():
    search = SteppedMasterSearch(make_tracker("27000@lic"))
    search.respond(0, OFFER, role="secondary", term=6)
    search.advance_to(0.6)
    assert delays_ms(search, 0) == [None, None]


@pytest.mark.parametrize("failed_term, after_term", [(0, "0"), (7, "6")])
def test_client_with_one_server_does_not_report_master_as_failed(failed_term, after_term):
    search = SteppedMasterSearch(make_tracker("27000@lic", last_master=0, failed_term=failed_term))
    search.respond(0, OFFER, role="tertiary")
    assert delays_ms(search, 0)[-1] == 0
    assert search.long_poll_terms(0)[-1] == after_term


def test_overloaded_master_is_not_bypassed():
    search = SteppedMasterSearch()
    search.respond(PRIMARY, OVERLOADED)
    search.respond(SECONDARY, OFFER)
    search.advance_to(2.5)
    # Repeating the offer does not skip the retry delay.
    search.respond(SECONDARY, ELECTING | relays_to("primary"))
    search.advance_to(2.9)
    assert delays_ms(search, SECONDARY) == [None, None]


def test_master_that_stepped_down_is_not_asked_to_relay_to_itself():
    search = SteppedMasterSearch(make_tracker(last_master=PRIMARY, failed_term=7))
    search.advance_to(0.2)
    search.respond(PRIMARY, ELECTING)
    assert search.long_poll_terms(PRIMARY) == [None, "7"]
    assert delays_ms(search, PRIMARY) == [None, None]


def test_shared_name_is_relayed_after_other_addresses_have_had_their_turns():
    search = SteppedMasterSearch(make_tracker("27000@lic"), policy=RetryPolicy(stagger_s=0.08))
    search.respond(0, OFFER, role="tertiary", ip_addresses=ADDRESSES)
    search.advance_to(0.3)
    assert search.request_times(0) == [0, 0.1]
    assert delays_ms(search, 0) == [None, 880]
    assert search.long_poll_terms(0) == [None, "7"]


# --- A remembered relay ---


@pytest.mark.parametrize("has_failed, tried_at", [(True, STARTED_AT + 0.25), (False, -inf)])
def test_master_is_remembered_as_unreachable_only_after_new_connection(has_failed, tried_at):
    search = search_with_master()
    if has_failed:
        search.fail(PRIMARY)
    search.advance_to(0.25)
    search.respond(SECONDARY, GRANT | RELAYED)
    assert search.result.node == SECONDARY
    assert search.tracker.topology.master is None
    assert search.tracker.topology.relay.master_tried_at == tried_at


@pytest.mark.parametrize(
    "request_, tried_ago_s, first_node",
    [
        (CHECKOUT, 59.5, TERTIARY),
        (CHECKOUT, 60, PRIMARY),
        (CHECKOUT, 600, PRIMARY),
        (RENEWAL, 1.5, TERTIARY),
        (RENEWAL, 2, PRIMARY),
        (RENEWAL, 20, PRIMARY),
        (CHECKIN, 600, TERTIARY),
    ],
)
def test_master_is_skipped_until_its_retry_is_due(request_, tried_ago_s, first_node):
    policy = RetryPolicy(stagger_s=1)
    search = search_with_relay(tried_ago_s, TERTIARY, request=request_, policy=policy)
    search.advance_to(0.2)
    assert search.request_times(first_node) == [0]
    assert search.request_times(SECONDARY) == [0.1]
    assert get_header(search.requests[-1], "Relay").endswith("cached") == (first_node == TERTIARY)


@pytest.mark.parametrize("round_trip_s, wait", [(0, "wait=1"), (0.6, "wait=3")])
def test_known_relay_gets_brief_request_on_open_connection(round_trip_s, wait):
    search = SteppedMasterSearch(record_relay(make_tracker(round_trip_s=round_trip_s), STARTED_AT))
    assert delays_ms(search, SECONDARY) == [0]
    assert search.long_poll_terms(SECONDARY) == ["7"]
    assert get_header(search.requests[0], "Prefer") == wait
    assert not search.requests[0].is_isolated


def test_only_server_is_asked_to_relay_from_first_request():
    search = SteppedMasterSearch(record_relay(make_tracker("27000@lic"), STARTED_AT, node=0))
    assert delays_ms(search, 0) == [0]


def test_other_standby_waits_for_known_relay():
    search = search_with_relay(node=TERTIARY)
    search.advance_to(0.06)
    search.fail(PRIMARY)
    assert delays_ms(search, SECONDARY) == [200]


@pytest.mark.parametrize("tried_ago_s, tried_at", [(30, STARTED_AT - 30), (90, STARTED_AT + 1)])
def test_only_request_that_tried_master_postpones_its_retry(tried_ago_s, tried_at):
    search = search_with_relay(tried_ago_s)
    search.advance_to(1)
    search.respond(SECONDARY, GRANT | RELAYED)
    assert search.tracker.topology.relay.master_tried_at == tried_at


def test_failure_of_recovered_standby_does_not_count_against_master():
    search = search_with_master()
    search.advance_to(0.06)
    search.fail(SECONDARY)
    search.advance_to(0.6)
    search.respond(SECONDARY, OFFER)
    search.respond(SECONDARY, GRANT | RELAYED)
    assert search.tracker.topology.relay.master_tried_at == -inf


def test_master_of_new_term_does_not_count_as_skipped():
    search = search_with_relay()
    search.respond(SECONDARY, OFFER, term=8)
    search.advance_to(0.25)
    search.respond(SECONDARY, GRANT | RELAYED, term=8)
    assert search.tracker.topology.relay.master_tried_at == search.now


def test_failed_relay_no_longer_delays_other_standby():
    search = search_with_relay(node=TERTIARY)
    search.fail(TERTIARY)
    assert delays_ms(search, PRIMARY) == [700]


@pytest.mark.parametrize("body, term", [(OFFER, 7), (ELECTING | {"term": 8}, None)])
def test_relay_that_does_not_deliver_gets_ordinary_long_poll(body, term):
    search = search_with_relay()
    search.respond(SECONDARY, body)
    search.advance_to(0.6)
    assert relay_fields(search, SECONDARY, "term") == [7, term]
    assert search.requests[-1].is_isolated


def test_relayed_overload_pauses_all_nodes_and_keeps_relay():
    search = search_with_relay()
    search.respond(SECONDARY, OVERLOADED | RELAYED)
    assert search.run_to_deadline().master_reported
    assert search.request_times(SECONDARY) == [0, 2]
    assert search.request_times(PRIMARY) == [2.05]
    assert delays_ms(search, SECONDARY) == [0, 0]


def test_relayed_grant_from_outdated_term_is_discarded_without_rollback_check():
    search = search_with_relay()
    search.respond(SECONDARY, GRANT | RELAYED, term=6)
    assert not search.run_to_deadline().may_be_rolled_back
    assert {request.request.method for request in search.requests} == {"PUT"}


def test_status_of_relay_stands_for_that_of_master():
    search = search_with_relay(request=StatusRequest())
    search.respond(SECONDARY, {"state": "standby"})
    assert search.result.reply.state == "standby"


# --- Concurrent searches and cancelled requests ---


@pytest.mark.parametrize(
    "confirmed_at_s, woken_at_s, expected_ms",
    [(0.1, 0.8, [700, 0]), (0.1, 0.7, [700]), (0, 0.8, [700]), (-1, 0.8, [700])],
)
def test_overdue_relay_is_resent_once_another_search_confirms_it(
    confirmed_at_s, woken_at_s, expected_ms
):
    search = search_with_master()
    search.advance_to(woken_at_s)
    record_relay(search.tracker, STARTED_AT + confirmed_at_s)
    search.fail(TERTIARY)
    search.advance_to(woken_at_s + 0.01)
    search.fail(PRIMARY)
    assert delays_ms(search, SECONDARY) == expected_ms
    assert len(search.in_flight) == 1

    # The standby may already have relayed the cancelled copy.
    search.respond(SECONDARY, DENIAL | RELAYED)
    assert search.result.may_have_acted == (len(expected_ms) == 2)


@pytest.mark.parametrize(
    "denied_at_s, term, expected", [(0.39, 7, False), (0.41, 7, True), (0.41, 8, False)]
)
def test_cancelled_relay_may_have_acted_from_half_of_its_delay(denied_at_s, term, expected):
    search = search_with_master()
    search.advance_to(denied_at_s)
    search.respond(PRIMARY, DENIAL, term=term)
    assert search.result.may_have_acted == expected


@pytest.mark.parametrize("may_have_acted", [False, True])
def test_relayed_denial_reports_other_copies_of_standby(may_have_acted):
    search = search_with_relay()
    search.respond(SECONDARY, DENIAL | RELAYED, may_have_acted=may_have_acted)
    assert search.result.may_have_acted == may_have_acted


@pytest.mark.parametrize("master, expected", [("27001@lic2", True), ("27002@lic3", False)])
def test_long_poll_may_have_acted_if_it_went_to_master_of_relayed_denial(master, expected):
    """A master executes a long poll on arrival, when a seat may have become free."""
    search = SteppedMasterSearch()
    search.advance_to(0.2)
    search.fail(TERTIARY)
    search.respond(PRIMARY, redirect_to("secondary") | relays_to("secondary", master))
    search.respond(PRIMARY, DENIAL | relays_to("secondary", master, relayed=True))
    assert search.long_poll_terms(SECONDARY) == ["0"]
    assert search.result.may_have_acted == expected


# --- A single pass ---


def test_single_pass_ends_with_one_relay_that_causes_no_handover():
    search = search_with_master(timeout_s=0)
    search.advance_to(0.1)
    search.respond(SECONDARY, OFFER)
    search.fail(TERTIARY)
    assert delays_ms(search, SECONDARY) == [None]

    search.fail(PRIMARY)
    assert delays_ms(search, SECONDARY) == [None, 0]
    assert search.long_poll_terms(SECONDARY) == [None, "6"]
    assert relay_fields(search, SECONDARY, "call")[1] > 0

    search.respond(SECONDARY, OFFER)
    assert search.result.responding_nodes == 1


@pytest.mark.parametrize("node, body", [(PRIMARY, OVERLOADED), (TERTIARY, ELECTING | {"term": 8})])
def test_single_pass_ignores_offer_if_master_responds_or_term_ends(node, body):
    search = SteppedMasterSearch(timeout_s=0)
    search.advance_to(0.1)
    search.fail(TERTIARY if node == PRIMARY else PRIMARY)
    search.respond(SECONDARY, ELECTING | relays_to("primary"))
    search.respond(node, body)
    assert search.result.responding_nodes == 2
