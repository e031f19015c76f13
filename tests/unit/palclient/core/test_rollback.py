"""When a client that knows term 7 accepts a master of term 3."""

import pytest

from palclient.core.topology import NodeFailed
from palclient.errors import SeatsTaken, TriadUnavailable
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    ROLE_NAMES,
    TRIAD_SERVERNAME,
    ScriptedTriad,
    down,
    frozen,
    master,
    problem_body,
    respond_with_success,
)


def node(state, *, term=3, follows="primary", size=3, denies=False, delay_s=0.0, **more):
    """Return a scripted node that also reports its status, with ``more`` members in it."""

    def serve(part, call, now):
        if call.request.target == "/v1/status":
            status = {"state": state, "quorum": True, "master": follows, "triad": ROLE_NAMES[:size]}
            return ScriptedResponse(body=status | more, after_s=delay_s)
        if state != "master":
            return ScriptedResponse(status=421, body=problem_body("not-master", master=follows))
        if denies:
            return ScriptedResponse(status=409, body=problem_body("seats-taken"))
        return respond_with_success(part, call, now)

    return master(term, serve)


def electing(term):
    """Return a node that responds only to status requests."""

    def serve(_part, call, _now):
        return ScriptedResponse(
            body={"state": "electing"}, after_s=0 if call.request.method == "GET" else 99
        )

    return master(term, serve)


MASTER = node("master")
STANDBY = node("standby")


def reverted(*parts):
    triad = ScriptedTriad(servers=TRIAD_SERVERNAME if len(parts) == 3 else "27000@lic1")
    triad.set_known_master("primary", 7)
    triad.tracker.update(NodeFailed(node=0, term=7))
    triad.behaviors = list(parts)
    return triad


def fail(triad, timeout_s):
    with pytest.raises(TriadUnavailable) as caught:
        triad.checkout(timeout_s=timeout_s)
    return caught.value


@pytest.mark.parametrize(
    "parts",
    [
        [node("master", size=1)],
        [node("master", size=1), down(), down()],
        [MASTER, STANDBY, STANDBY],
        [MASTER, down(), STANDBY],
        [MASTER, frozen(), STANDBY],
        [MASTER, node("master", term=2, follows="secondary"), STANDBY],
    ],
)
def test_a_majority_confirms_a_rollback_in_ten_seconds(parts):
    triad = reverted(*parts)
    assert triad.checkout(timeout_s=60).grant.term == 3
    assert 10 <= triad.elapsed_s < 11
    assert triad.peak_request_rate() <= 8
    # The failure of a request from before the rollback.
    assert triad.tracker.update(NodeFailed(node=0, term=7)).failed_term == 0


UNCONFIRMED = {
    "one node of a triad": [MASTER, down(), frozen()],
    "unknown size": [node("master", size=0)],
    "one node under two names": [MASTER, node("standby", role="primary"), down()],
    "another master": [MASTER, down(), node("standby", follows="secondary")],
    "no master": [MASTER, node("electing", follows=None), down()],
    "another term": [MASTER, node("standby", term=2), down()],
    "another cluster": [MASTER, node("standby", cluster="other"), down()],
    "the known term": [MASTER, STANDBY, node("standby", term=7, follows="secondary")],
    "a term in between": [MASTER, STANDBY, node("standby", term=5)],
    "a higher term at a node that parks requests": [MASTER, STANDBY, electing(7)],
    "a rival": [MASTER, node("master", follows="secondary"), STANDBY],
}


@pytest.mark.parametrize("case", UNCONFIRMED)
def test_a_lower_term_stays_rejected(case):
    triad = reverted(*UNCONFIRMED[case])
    fail(triad, 40)
    assert triad.tracker.topology.term == 7


def test_the_error_behind_a_load_balancer_names_the_recovery_steps():
    assert "load balancer), restart the application" in fail(reverted(MASTER), 40).advice


@pytest.mark.parametrize("timeout_s", [0, 0.5])
def test_the_observations_may_come_from_different_calls(timeout_s):
    triad = reverted(MASTER, STANDBY, down())
    for at_s in (9, 11):
        fail(triad, timeout_s)
        triad.runner.run_until(triad.started_at + at_s)
    assert triad.checkout(timeout_s=timeout_s).grant.term == 3


def test_a_higher_term_between_two_calls_discards_the_first_observation():
    triad = reverted(MASTER, STANDBY, STANDBY)
    fail(triad, 1)
    triad.set_known_master("primary", 7)
    triad.runner.run_until(triad.started_at + 20)
    triad.checkout(timeout_s=60)
    assert triad.elapsed_s >= 30


def test_a_higher_term_during_the_second_poll_discards_it():
    triad = reverted(MASTER, node("standby", delay_s=0.2), down())
    fail(triad, 1)
    triad.runner.run_until(triad.started_at + 20)
    triad.runner.call_at(triad.started_at + 20.1, lambda: triad.set_known_master("primary", 7))
    fail(triad, 1)


def test_a_delayed_response_does_not_count_as_a_later_observation():
    triad = reverted(MASTER, STANDBY, down())
    triad.set_behavior_at(6, "secondary", node("standby", delay_s=4.5))
    triad.set_behavior_at(9, "primary", down())
    fail(triad, 30)
    assert triad.tracker.topology.term == 7


def test_a_denial_also_reveals_a_rollback():
    with pytest.raises(SeatsTaken):
        reverted(node("master", size=1, denies=True)).checkout(timeout_s=60)
