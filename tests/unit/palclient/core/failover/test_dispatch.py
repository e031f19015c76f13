"""The first request to the known master, and resending after the connection settings change."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from palclient.core.failover.dispatch import send_to_master
from palclient.core.failover.retry import RetryPolicy
from palclient.core.flow import FailureKind
from palclient.core.lease_timing import CONNECT_TIMEOUT_S, attempt_timeout_s
from tests.support.simulated.manual_search import (
    CHECKOUT,
    ELECTING,
    GRANT,
    PRIMARY,
    SECONDARY,
    STARTED_AT,
    SteppedMasterSearch,
    make_tracker,
)
from tests.support.simulated.scripted_triad import ScriptedTriad


@pytest.mark.parametrize("master", [PRIMARY, None])
def test_round_trip_extends_timeouts_and_delays_second_node(master):
    search = SteppedMasterSearch(make_tracker(master=master, round_trip_s=0.25))
    search.advance_to(1)

    request = search.requests[0]
    assert request.connect_deadline == STARTED_AT + CONNECT_TIMEOUT_S + 0.25
    assert request.response_deadline == STARTED_AT + attempt_timeout_s(None, round_trip_s=0.25)
    assert search.request_times(SECONDARY) == [0.3]  # The usual 50 ms, plus the round trip.


@pytest.mark.parametrize("master", [PRIMARY, None])
def test_immediate_grant_records_round_trip_and_leaves_no_other_request(master):
    search = SteppedMasterSearch(make_tracker(master=master))
    search.respond(PRIMARY, GRANT, took_s=0.25)
    assert search.tracker.topology.round_trip_s == 0.25
    # ``may_have_acted`` would mean that another request may also have taken a seat.
    assert not search.result.may_have_acted


@pytest.mark.parametrize("body", [GRANT | {"term": "invalid"}, GRANT | {"term": 6}, ELECTING])
def test_unusable_response_from_known_master_starts_search(body):
    search = SteppedMasterSearch(make_tracker(master=PRIMARY))
    search.respond(PRIMARY, body)
    assert search.result is None
    assert search.request_times(SECONDARY)[0] == 0


def test_known_master_with_unknown_port_is_tried_on_all_default_ports():
    search = SteppedMasterSearch(make_tracker("@lic1", master=PRIMARY))
    assert [request.endpoint.port for request in search.requests] == list(range(27000, 27010))


@pytest.mark.parametrize("now", [5.0, 6.0])
def test_no_request_is_sent_once_deadline_is_reached(now):
    triad = ScriptedTriad()
    triad.set_known_master()
    first_step = next(send_to_master(CHECKOUT, triad.context, now=now, deadline=5.0))
    assert first_step.start == ()


@pytest.mark.parametrize("timeout_s, attempt_count", [(-1, 1), (0, 1), (0.9, 2)])
def test_failed_node_is_retried_only_with_positive_timeout(timeout_s, attempt_count):
    search = SteppedMasterSearch(timeout_s=timeout_s)
    search.fail(PRIMARY)
    search.run_to_deadline()
    assert len(search.request_times(PRIMARY)) == attempt_count


@pytest.mark.parametrize("was_sent", [True, False])
def test_request_is_resent_over_new_route_after_settings_change(was_sent):
    """The result still reports that the first request may have been executed."""
    get_route = Mock(return_value=SimpleNamespace(tracker=make_tracker("27000@old")))
    search = SteppedMasterSearch(get_route=get_route)

    get_route.return_value = SimpleNamespace(tracker=make_tracker("27000@new"))
    search.fail(PRIMARY, FailureKind.RESET, sent=was_sent)
    assert search.step.route is get_route.return_value

    search.respond(PRIMARY, GRANT)
    assert [request.endpoint.host for request in search.requests] == ["old", "new"]
    assert search.result.may_have_acted is was_sent


@pytest.mark.parametrize("failed_at_s", [10, 10.01])
def test_route_change_at_deadline_keeps_original_failure(failed_at_s):
    """If the configured server changes when no time is left, the old failure is reported."""
    get_route = Mock(return_value=SimpleNamespace(tracker=make_tracker("27000@old")))
    search = SteppedMasterSearch(get_route=get_route, timeout_s=10)
    search.advance_to(failed_at_s)

    get_route.return_value = SimpleNamespace(tracker=make_tracker("27000@new"))
    search.fail(PRIMARY)
    assert [probe.endpoint.host for probe in search.result.probes] == ["old"]


def test_known_master_request_sets_timer_for_trying_second_node():
    tracker = make_tracker(master=PRIMARY, round_trip_s=0.25)
    search = SteppedMasterSearch(tracker, policy=RetryPolicy(stagger_s=0.5))
    # The 0.5 s stagger, plus the round trip.
    assert search.step.wake_at == STARTED_AT + 0.75
