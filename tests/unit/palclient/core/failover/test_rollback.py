"""When a client that knows term 7 accepts a master of term 3, as after a restore from backup."""

from math import inf

import pytest

from palclient.core.failover.rollback import (
    CONFIRMATION_PERIOD_S,
    POLL_INTERVAL_S,
    RollbackDetector,
    RollbackPoll,
)
from palclient.core.failover.topology import NodeFailed
from palclient.core.flow import FlowStepBuilder
from palclient.core.lease_timing import MAX_ATTEMPT_TIMEOUT_S
from palclient.errors import SeatsTaken, TriadUnavailable
from palclient.models import Role
from tests.support.simulated.manual_search import GRANT, PRIMARY, SteppedMasterSearch, make_tracker
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    ROLE_NAMES,
    TRIAD_SERVERNAME,
    ScriptedTriad,
    down,
    frozen,
    make_http_response,
    make_node_info,
    master,
    problem_body,
    respond_with_success,
    sender_fields,
)


def restored_node(
    state, *, term=3, follows="primary", cluster_size=3, denies=False, delay_s=0.0, **status_fields
):
    """Return a scripted node that was restored from a backup, and so is in an old term.

    Its status names ``follows`` as master, and is delayed by ``delay_s``. With ``denies``, a master
    reports a full pool.
    """

    def respond_as_restored_node(behavior, request, now):
        """Report the node's status. Redirect other requests, or as master deny or grant them."""
        if request.request.target == "/v1/status":
            status = {
                "state": state,
                "quorum": True,
                "master": follows,
                "triad": ROLE_NAMES[:cluster_size],
            }
            return ScriptedResponse(body=status | status_fields, after_s=delay_s)
        if state != "master":
            return ScriptedResponse(status=421, body=problem_body("not-master", master=follows))
        if denies:
            return ScriptedResponse(status=409, body=problem_body("seats-taken"))
        return respond_with_success(behavior, request, now)

    return master(term, respond_as_restored_node)


def electing(term):
    """Return a node that responds only to status requests."""

    def serve(_behavior, request, _now):
        return ScriptedResponse(
            body={"state": "electing"}, after_s=0 if request.request.method == "GET" else 99
        )

    return master(term, serve)


MASTER = restored_node("master")
STANDBY = restored_node("standby")


def rolled_back_triad(*behaviors):
    """Return nodes with these behaviors, whose client last saw a master fail in term 7."""
    triad = ScriptedTriad(servers=TRIAD_SERVERNAME if len(behaviors) == 3 else "27000@lic1")
    triad.set_known_master("primary", term=7)
    triad.tracker.update(NodeFailed(node=0, term=7))
    triad.behaviors = list(behaviors)
    return triad


def expect_unavailable(triad, timeout_s):
    """Run a checkout that must raise `TriadUnavailable`, and return the error."""
    with pytest.raises(TriadUnavailable) as exc_info:
        triad.checkout(timeout_s=timeout_s)
    return exc_info.value


@pytest.mark.parametrize(
    "behaviors",
    [
        [restored_node("master", cluster_size=1)],
        [restored_node("master", cluster_size=1), down(), down()],
        [MASTER, STANDBY, STANDBY],
        [MASTER, down(), STANDBY],
        [MASTER, frozen(), STANDBY],
        [MASTER, restored_node("master", term=2, follows="secondary"), STANDBY],
    ],
)
def test_lower_term_is_accepted_after_majority_confirms_for_10_s(behaviors):
    """The client knows term 7, but the servers were restored from a backup of term 3."""
    triad = rolled_back_triad(*behaviors)
    assert triad.checkout(timeout_s=60).grant.term == 3
    assert 10 <= triad.elapsed_s < 11
    assert triad.peak_request_rate() <= 8
    # A late failure of a request from before the rollback is ignored.
    assert triad.tracker.update(NodeFailed(node=0, term=7)).failed_term == 0


UNCONFIRMED_ROLLBACKS = {
    "one node of a triad": [MASTER, down(), frozen()],
    "unknown size": [restored_node("master", cluster_size=0)],
    "one node under two names": [MASTER, restored_node("standby", role="primary"), down()],
    "another master": [MASTER, down(), restored_node("standby", follows="secondary")],
    "no master": [MASTER, restored_node("electing", follows=None), down()],
    "another term": [MASTER, restored_node("standby", term=2), down()],
    "another cluster": [MASTER, restored_node("standby", cluster="other"), down()],
    "the known term": [MASTER, STANDBY, restored_node("standby", term=7, follows="secondary")],
    "a term in between": [MASTER, STANDBY, restored_node("standby", term=5)],
    "a higher term at a node that parks requests": [MASTER, STANDBY, electing(term=7)],
    "a rival": [MASTER, restored_node("master", follows="secondary"), STANDBY],
}


@pytest.mark.parametrize("case", UNCONFIRMED_ROLLBACKS)
def test_lower_term_stays_rejected_without_undisputed_majority(case):
    """The client knows term 7. A master of term 3 may be deposed, not restored from a backup."""
    triad = rolled_back_triad(*UNCONFIRMED_ROLLBACKS[case])
    expect_unavailable(triad, 40)
    assert triad.tracker.topology.term == 7


def test_unconfirmed_rollback_behind_load_balancer_advises_restart():
    """With one address for three servers, no majority can confirm a rollback."""
    assert (
        "load balancer), restart the application"
        in expect_unavailable(rolled_back_triad(MASTER), 40).advice
    )


@pytest.mark.parametrize("timeout_s", [0, 0.5])
def test_rollback_confirmation_spans_several_checkouts(timeout_s):
    """The restored servers' lower term (3) is accepted 10 s after it was first seen."""
    triad = rolled_back_triad(MASTER, STANDBY, down())
    for at_s in (9, 11):
        expect_unavailable(triad, timeout_s)
        triad.runner.run_until(triad.started_at + at_s)
    assert triad.checkout(timeout_s=timeout_s).grant.term == 3


def test_higher_term_between_checkouts_restarts_rollback_confirmation():
    """The servers report an older term than the client has seen, as after a snapshot restore.

    The client accepts that term only after observing it for 10 s without contradiction.
    """
    triad = rolled_back_triad(MASTER, STANDBY, STANDBY)
    expect_unavailable(triad, 1)
    # A response in the pre-rollback term contradicts what the first checkout saw.
    triad.set_known_master("primary", term=7)
    triad.runner.run_until(triad.started_at + 20)
    triad.checkout(timeout_s=60)

    # The 10 s confirmation period started again at 20 s.
    assert triad.elapsed_s >= 30


def test_higher_term_during_confirming_poll_prevents_rollback():
    """The status poll at 20 s would confirm the rollback, but term 7 is seen meanwhile."""
    triad = rolled_back_triad(MASTER, restored_node("standby", delay_s=0.2), down())
    expect_unavailable(triad, 1)
    triad.runner.run_until(triad.started_at + 20)
    triad.runner.call_at(triad.started_at + 20.1, lambda: triad.set_known_master("primary", term=7))
    expect_unavailable(triad, 1)


def test_delayed_status_response_does_not_confirm_rollback():
    """Confirmation needs two polls that start 10 s apart. A late arrival is not enough."""
    triad = rolled_back_triad(MASTER, STANDBY, down())
    triad.set_behavior_at(6, "secondary", restored_node("standby", delay_s=4.5))
    triad.set_behavior_at(9, "primary", down())
    expect_unavailable(triad, 30)
    # The client keeps the term from before the rollback.
    assert triad.tracker.topology.term == 7


def test_denial_from_rolled_back_master_is_accepted():
    """Like a grant, a denial in a lower term triggers the check for a restore from backup."""
    with pytest.raises(SeatsTaken):
        rolled_back_triad(restored_node("master", cluster_size=1, denies=True)).checkout(
            timeout_s=60
        )


def test_confirming_poll_cancels_unfinished_requests_of_previous_poll():
    tracker = make_tracker()
    sender = make_node_info(term=3)
    tracker.record_rejected_master(0, sender).majority_seen_at = 0
    builder = FlowStepBuilder()
    detector = RollbackDetector(tracker, builder, deadline=inf)
    detector.check_stale_master(0, sender, CONFIRMATION_PERIOD_S - 1)
    builder.build(wake_at=None)

    detector.check_stale_master(0, sender, CONFIRMATION_PERIOD_S)
    step = builder.build(wake_at=None)
    assert step.cancel == (1, 2, 3)
    assert [request.id for request in step.start] == [4, 5, 6]

    detector.cancel_polls()
    assert not detector.is_polling


def start_status_poll(tracker, *, now, majority_seen_at=inf):
    """Start asking all nodes whether they follow the secondary as master in the outdated term 3."""
    candidate = tracker.record_rejected_master(1, make_node_info(term=3, role=Role.SECONDARY))
    candidate.majority_seen_at = majority_seen_at
    return RollbackPoll(tracker, candidate, now=now, deadline=inf, first_id=5)


def test_status_poll_has_consecutive_request_ids_and_bounded_timeout():
    """The status requests that check for a restore from backup must end even without a deadline."""
    poll = start_status_poll(make_tracker(), now=100)
    deadlines = {request.response_deadline for request in poll.in_flight.values()}
    assert list(poll.in_flight) == [5, 6, 7]  # The helper's first ID is 5.
    assert deadlines == {100 + MAX_ATTEMPT_TIMEOUT_S}


@pytest.mark.parametrize("intervals, expected", [(0.9, False), (1, True), (2, True)])
def test_poll_with_invalid_responses_may_repeat_after_interval(intervals, expected):
    """Invalid responses complete a status poll, so the next may start after the usual interval."""
    poll = start_status_poll(make_tracker(), now=100)
    for request_id in list(poll.in_flight):
        poll.handle_event(make_http_response(b"not JSON")._replace(request_id=request_id))
    assert poll.may_repeat(now=100 + intervals * POLL_INTERVAL_S) is expected


@pytest.mark.parametrize(
    "confirm_at, expected", [(99, False), (100, False), (101, True), (103, True), (104, False)]
)
def test_pending_poll_may_repeat_if_confirmation_became_due_meanwhile(confirm_at, expected):
    """An unresponsive node must not delay the status poll that could confirm a rollback.

    The poll started at 100 and is still pending at 103. It may be replaced only if the confirmation
    period ended in between.
    """
    majority_seen_at = confirm_at - CONFIRMATION_PERIOD_S
    poll = start_status_poll(make_tracker(), now=100, majority_seen_at=majority_seen_at)
    assert poll.may_repeat(now=103) is expected


@pytest.mark.parametrize(
    "states, cluster_size, expected_term",
    [
        ({"secondary": "master"}, 1, 3),
        ({"secondary": "master"}, 2, 7),
        ({"secondary": "master", "tertiary": "standby"}, 3, 3),
        ({"secondary": "standby", "tertiary": "standby"}, 3, 7),
        ({"primary": "standby", "tertiary": "standby"}, 3, 7),
    ],
)
def test_rollback_needs_majority_that_includes_master(states, cluster_size, expected_term):
    """The client goes back from term 7 to term 3 only if a majority, with the master, reports it.

    The nodes in ``states`` name the secondary as master of term 3. The others do not respond.
    """
    tracker = make_tracker(term=7)
    poll = start_status_poll(tracker, now=100 + CONFIRMATION_PERIOD_S, majority_seen_at=100)
    request_ids = dict(zip(ROLE_NAMES, poll.in_flight, strict=True))
    status = {"quorum": True, "master": "secondary", "triad": ROLE_NAMES[:cluster_size]}

    for role, state in states.items():
        body = sender_fields(term=3, role=role) | status | {"state": state}
        poll.handle_event(make_http_response(body, now=200)._replace(request_id=request_ids[role]))
    assert tracker.topology.term == expected_term


def test_failure_during_confirmation_period_reports_pending_rollback():
    """The client knows term 7, and times out before it can confirm a restored master of term 3."""
    search = SteppedMasterSearch(make_tracker("27000@lic1", term=7), timeout_s=1)
    status = {"state": "master", "quorum": True, "master": "primary", "triad": ["27000@lic1"]}
    # The outdated grant is rejected, and triggers the status request that follows.
    search.respond(PRIMARY, GRANT, term=3)
    search.respond(PRIMARY, status, term=3)
    assert search.run_to_deadline().is_rollback_pending
