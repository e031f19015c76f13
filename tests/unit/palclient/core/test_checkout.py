"""Complete flows for checkout, return, status and usage."""

from __future__ import annotations

import json
from itertools import pairwise

import pytest

from palclient.core.checkout import send_checkin
from palclient.core.flow import PendingRequest
from palclient.core.protocol import MAX_LONG_POLL_S
from palclient.core.reports import fetch_status, fetch_usage
from palclient.core.topology import NodeFailed
from palclient.errors import (
    CheckoutDenied,
    CheckoutTimeout,
    NoQuorum,
    NoServerReachable,
    PalError,
    ProtocolError,
    SeatsTaken,
)
from palclient.events import Waiting
from palclient.models import NodeStatus, Role, TriadStatus
from tests.support.simulated.runner import NO_RESPONSE, ScriptedResponse
from tests.support.simulated.scripted_triad import (
    STATUS_BY_PROBLEM,
    NodeBehavior,
    ScriptedTriad,
    denying_master,
    down,
    electing,
    frozen,
    grant_body,
    lease_ids_of,
    master,
    master_dropping_batches_over,
    no_quorum,
    problem_body,
    sender_fields,
    standby,
    unrelated_service,
)

DENIALS = (
    "too-many-asked feature-unknown version-not-covered expired not-started excluded not-included"
).split()


def in_turn(*replies: ScriptedResponse) -> NodeBehavior:
    """A master of term 7 that gives these answers in turn, then repeats the last."""
    left = list(replies)
    return master(7, lambda _part, _call, _now: left.pop(0) if len(left) > 1 else left[0])


def queued(position: int, of: int = 5, poll_s: float = 5.0) -> ScriptedResponse:
    """The answer with a position in the queue."""
    return ScriptedResponse(
        status=202, body={"id": "id-1", "position": position, "of": of, "poll_s": poll_s}
    )


GRANTED = ScriptedResponse(status=201, body=grant_body("id-1"))
TAKEN = ScriptedResponse(
    status=409,
    body=problem_body(
        "seats-taken", detail="All 5 seats of CAD are taken.", in_use=5, total=5, code=-4
    ),
)


def one_node(part: NodeBehavior, *, random: float = 0.0) -> ScriptedTriad:
    """A triad whose master behaves like this."""
    made = ScriptedTriad(random=random)
    made.set_known_master()
    made.set_behavior("primary", part)
    return made


# --- the master's no ------------------------------------------------------------------------------


@pytest.mark.parametrize("name", DENIALS)
def test_a_denial_raises_an_error_with_the_message_of_the_master(name: str) -> None:
    """Protocol, Problems; G6: no other node is asked."""
    one = one_node(denying_master(7, name, detail="Because.", code=-99))
    with pytest.raises(CheckoutDenied, match=r"CAD: \(-99\) Because\.") as caught:
        one.checkout(wait_s=60.0)
    error = caught.value
    assert error.feature == "CAD"
    assert error.reason == name
    assert error.code == -99
    assert error.retryable is False
    assert error.advice
    assert one.request_counts() == {"primary": 1}
    assert not one.progress.may_hold_seats


@pytest.mark.parametrize("name", ["seats-taken", "over-max", "reserved"])
def test_a_full_pool_raises_seats_taken(name: str) -> None:
    """api.md: SeatsTaken with ``in_use``, ``total``, ``retry_after_s``."""
    one = one_node(denying_master(7, name, in_use=5, total=5, retry_after_s=3))
    with pytest.raises(SeatsTaken) as caught:
        one.checkout()
    error = caught.value
    assert error.reason == name
    assert error.in_use == 5
    assert error.total == 5
    assert error.retry_after_s == 3.0
    assert error.retryable is True
    assert one.request_counts() == {"primary": 1}
    assert not one.progress.may_hold_seats


@pytest.mark.parametrize(
    "name", ["bad-request", "too-large", "unsupported-version", "other-request", "id-returned"]
)
def test_an_invalid_request_raises_protocol_error(name: str) -> None:
    """Protocol, Problems: ProtocolError."""
    one = one_node(denying_master(7, name))
    with pytest.raises(ProtocolError, match=name) as caught:
        one.checkout()
    assert caught.value.code == -1


ENDS: dict[str, type[PalError]] = {
    **dict.fromkeys(DENIALS, CheckoutDenied),
    **dict.fromkeys(["seats-taken", "over-max", "reserved"], SeatsTaken),
    **dict.fromkeys(
        ["bad-request", "too-large", "unsupported-version", "other-request", "id-returned"],
        ProtocolError,
    ),
    **dict.fromkeys(["no-quorum", "electing"], NoQuorum),
    **dict.fromkeys(["not-master", "overloaded"], CheckoutTimeout),
    "lease-unknown": CheckoutDenied,
}


@pytest.mark.parametrize("name", STATUS_BY_PROBLEM)
def test_every_problem_of_the_table_raises_its_error(name: str) -> None:
    """Protocol, Problems: every name is handled when the only node sends it."""
    one = one_node(denying_master(7, name, master="secondary" if name == "not-master" else None))
    one.set_behavior("secondary", down())
    one.set_behavior("tertiary", down())
    with pytest.raises(PalError) as caught:
        one.checkout(timeout_s=2.0)
    assert type(caught.value) is ENDS[name]
    assert one.peak_request_rate() <= 8


def test_a_denial_after_an_unanswered_request_gives_up_the_id() -> None:
    """The first request may still arrive, and take a seat that becomes free."""
    one = ScriptedTriad()
    one.set_known_master()
    one.set_behavior("primary", fails_once_then(TAKEN))
    one.set_behavior("secondary", down())
    one.set_behavior("tertiary", down())
    with pytest.raises(SeatsTaken):
        one.checkout()
    assert one.progress.may_hold_seats


def test_a_denial_while_a_frozen_master_has_the_request_gives_up_the_id() -> None:
    """A parked request would be dropped with its connection instead."""
    one = ScriptedTriad()
    one.set_known_master()
    one.set_behavior("primary", frozen())
    one.set_behavior("secondary", denying_master(8, "seats-taken"))
    with pytest.raises(SeatsTaken):
        one.checkout()
    assert one.progress.may_hold_seats
    parked = ScriptedTriad()
    parked.set_known_master()
    parked.set_behavior("primary", down())
    parked.set_behavior("tertiary", electing(7))
    parked.set_behavior_at(0.3, "secondary", denying_master(8, "seats-taken"))
    with pytest.raises(SeatsTaken):
        parked.checkout()
    assert not parked.progress.may_hold_seats


def fails_once_then(reply: ScriptedResponse) -> NodeBehavior:
    """Lose the answer to the first request: a truncated answer is not JSON."""
    return in_turn(ScriptedResponse(body=b'{"node": "27000@pri'), reply)


def test_a_request_without_an_answer_is_repeated_with_the_same_id() -> None:
    """Exactly once: G3."""
    one = ScriptedTriad()
    one.set_known_master()
    one.set_behavior("primary", fails_once_then(GRANTED))
    one.set_behavior("secondary", down())
    one.set_behavior("tertiary", down())
    taken = one.checkout()
    assert taken.sent_at == pytest.approx(one.started_at + 0.501)
    assert [lease_ids_of(call) for call in one.requests_to("primary")] == [("id-1",), ("id-1",)]
    assert one.requests_to("primary")[0].request == one.requests_to("primary")[1].request


# --- in line --------------------------------------------------------------------------------------


def test_without_wait_a_checkout_does_not_queue() -> None:
    """api.md: ``wait=0``."""
    one = one_node(in_turn(TAKEN))
    with pytest.raises(SeatsTaken):
        one.checkout()
    assert json.loads(one.requests_to("primary")[0].request.body)["queue"] is False


def test_a_queued_checkout_polls_until_it_is_granted() -> None:
    """Protocol, 202: each response has the position, and the first in the queue polls soonest."""
    one = one_node(in_turn(queued(3), queued(2), queued(1), GRANTED))
    one.checkout(wait_s=60.0)
    assert one.request_times("primary") == pytest.approx([0.0, 0.6, 1.0, 1.2], abs=0.01)
    assert one.waiting_events == [
        Waiting(lease_id="id-1", position=position, of=5) for position in (3, 2, 1)
    ]
    assert json.loads(one.requests_to("primary")[0].request.body)["queue"] is True
    assert one.request_counts() == {"primary": 4}


@pytest.mark.parametrize("position, max_extra_polls", [(1, 19), (10, 6), (25, 0), (500, 0)])
def test_polls_back_off_to_the_interval_of_the_server(position: int, max_extra_polls: int) -> None:
    """Clients that have waited for long cause no more requests than the server asks for."""
    one = one_node(in_turn(queued(position)))
    with pytest.raises(SeatsTaken):
        one.checkout(wait_s=300.0)
    times = one.request_times("primary")[:-1]
    assert {round(b - a, 2) for a, b in pairwise(times) if a > 26} == {5.0}
    assert len(times) <= 300 / 5 + max_extra_polls
    assert len(one.waiting_events) <= 300 / 5 + 2


def test_polls_of_queued_checkouts_have_jitter() -> None:
    """Early rather than late, since polling keeps the place in the queue."""
    one = one_node(in_turn(queued(50), GRANTED), random=1.0)
    one.checkout(wait_s=60.0)
    assert one.request_times("primary") == [0.0, 3.751]


def test_a_checkout_leaves_the_queue_after_wait() -> None:
    """api.md: SeatsTaken while queued; the place must be given up."""
    one = one_node(in_turn(queued(3)))
    with pytest.raises(SeatsTaken, match="position 3 of 5") as caught:
        one.checkout(wait_s=12.0)
    assert one.request_times("primary")[-1] == 12.0
    assert one.elapsed_s == 12.001
    assert one.progress.may_hold_seats
    assert caught.value.code == -4


@pytest.mark.parametrize("poll_s", [0, 1e-9, 0.05])
def test_a_poll_interval_of_zero_causes_no_storm(poll_s: float) -> None:
    """Numbers from the server are bounded."""
    one = one_node(in_turn(queued(3, poll_s=poll_s)))
    with pytest.raises(SeatsTaken):
        one.checkout(wait_s=3.0)
    assert one.peak_request_rate() <= 11


def test_a_server_without_a_queue_is_polled_during_wait() -> None:
    """Protocol: a server without a queue answers 409 to ``queue: true``."""
    one = one_node(in_turn(TAKEN, TAKEN, GRANTED))
    one.checkout(wait_s=60.0)
    assert one.request_times("primary") == [0.0, 1.001, 2.002]


@pytest.mark.parametrize(
    "retry_after_s, second", [(0.001, 0.101), (0.5, 0.501), (7.0, 7.001), (3600.0, 20.0)]
)
def test_a_server_without_a_queue_can_set_the_poll_interval(
    retry_after_s: float, second: float
) -> None:
    """Protocol, Problems: ``retry_after_s``, bounded, and within ``wait``."""
    again = ScriptedResponse(
        status=409, body=problem_body("seats-taken", retry_after_s=retry_after_s)
    )
    one = one_node(in_turn(again, GRANTED))
    one.checkout(wait_s=20.0)
    assert one.request_times("primary") == [0.0, second]


def test_polling_a_full_pool_ends_after_wait() -> None:
    """api.md: the whole call ends within timeout + wait."""
    one = one_node(in_turn(TAKEN))
    with pytest.raises(SeatsTaken, match="All 5 seats of CAD are taken"):
        one.checkout(wait_s=2.5)
    assert one.elapsed_s == 2.501
    assert not one.progress.may_hold_seats


def test_a_checkout_with_unlimited_wait_survives_a_failover() -> None:
    """api.md: ``wait=None``; each answer of the queue restarts the timeout."""
    one = one_node(in_turn(queued(1)))
    one.set_behavior_at(100.0, "primary", down())
    one.set_behavior_at(104.0, "secondary", master(8))
    taken = one.checkout(wait_s=float("inf"), timeout_s=10.0)
    assert taken.grant.term == 8
    assert 104.0 < one.elapsed_s < 105.0


def test_a_master_that_stops_answering_polls_is_a_timeout() -> None:
    """api.md: CheckoutTimeout; the queued checkout may have been granted."""
    one = one_node(in_turn(queued(1)))
    for name in ("primary", "secondary", "tertiary"):
        one.set_behavior_at(1.0, name, down())
    with pytest.raises(CheckoutTimeout) as caught:
        one.checkout(wait_s=60.0, timeout_s=10.0)
    assert caught.value.code == -7
    assert 11.0 <= one.elapsed_s < 11.25
    assert one.progress.may_hold_seats


def test_dead_servers_keep_no_place_in_their_queue() -> None:
    """Closing what holds nothing costs nothing, so nothing is given up."""
    one = ScriptedTriad()
    for name in ("primary", "secondary", "tertiary"):
        one.set_behavior(name, down())
    with pytest.raises(NoServerReachable):
        one.checkout(wait_s=60.0, timeout_s=1.0)
    assert not one.progress.may_hold_seats


def test_a_queued_checkout_can_be_denied() -> None:
    """The license may expire meanwhile."""
    one = one_node(in_turn(queued(1), ScriptedResponse(status=403, body=problem_body("expired"))))
    with pytest.raises(CheckoutDenied) as caught:
        one.checkout(wait_s=60.0)
    assert caught.value.reason == "expired"


@pytest.mark.parametrize("timeout_s, wait_s", [(0.0, 0.0), (0.3, 0.0), (2.0, 3.0), (10.0, 1.0)])
@pytest.mark.parametrize(
    "part",
    [
        down(),
        frozen(),
        no_quorum(7),
        electing(7, parks_requests=False),
        standby("secondary", 7),
        in_turn(queued(2)),
        in_turn(TAKEN),
    ],
)
def test_a_checkout_always_ends_within_timeout_plus_wait(
    part: NodeBehavior, timeout_s: float, wait_s: float
) -> None:
    """api.md: ``timeout=0`` gives each node one attempt."""
    one = ScriptedTriad()
    for name in ("primary", "secondary", "tertiary"):
        one.set_behavior(name, part)
    with pytest.raises(PalError):
        one.checkout(timeout_s=timeout_s, wait_s=wait_s)
    assert one.elapsed_s <= (timeout_s or 1.35) + wait_s + 0.002
    assert one.peak_request_rate() <= 8


def test_a_grant_that_does_not_match_is_an_error_and_is_returned() -> None:
    """ProtocolError names the member, and the id is to be given up."""
    one = one_node(
        in_turn(ScriptedResponse(status=201, body={**grant_body("id-1"), "nonce": "another"}))
    )
    with pytest.raises(ProtocolError, match='nonce must be "n" as in the request, got "another"'):
        one.checkout()
    assert one.progress.may_hold_seats


def test_an_interrupted_checkout_must_give_up_its_id() -> None:
    """KeyboardInterrupt at any step: the progress says so from the first step on."""
    one = ScriptedTriad()
    task = one.spawn(one.checkout_flow())
    assert one.progress.may_hold_seats
    one.runner.close(task)
    assert one.progress.may_hold_seats
    assert [asked.request.id for asked in one.runner.cancelled_requests] == [1]


# --- give back ------------------------------------------------------------------------------------


def returned(one: ScriptedTriad, *ids: str, timeout_s: float = 2.0) -> frozenset[str]:
    """Return the ids whose return a master confirmed."""
    return one.run(send_checkin(ids, one.context, now=one.runner.now, timeout_s=timeout_s)).ids


def test_a_return_is_one_request_to_the_known_master() -> None:
    """Protocol: DELETE for one id, POST for many."""
    one = one_node(master(7))
    assert returned(one, "a") == {"a"}
    assert returned(one, "a", "b") == {"a", "b"}
    assert [call.request.method for call in one.requests_to("primary")] == ["DELETE", "POST"]


def test_many_seats_are_returned_in_time_on_a_network_that_drops_large_packets() -> None:
    """A client that closes has 2 s, and has sent no other batch before."""
    ids = {f"id-{number}" for number in range(200)}
    assert returned(one_node(master_dropping_batches_over(12)), *ids) == ids


def test_a_return_ends_in_time_and_raises_nothing() -> None:
    """``checkin()`` always returns within 2 s."""
    for part in (
        down(),
        frozen(),
        no_quorum(7),
        unrelated_service(),
        denying_master(7, "bad-request"),
        denying_master(7, "boiler-exploded"),
    ):
        one = one_node(part)
        for name in ("secondary", "tertiary"):
            one.set_behavior(name, part)
        assert returned(one, "a") == frozenset()
        assert one.elapsed_s <= 2.0


def test_ids_that_were_not_requested_do_not_count_as_returned() -> None:
    """A reply confirms only what was requested."""
    one = one_node(in_turn(ScriptedResponse(body={"results": {"a": True, "zzz": True}})))
    assert returned(one, "a", "b") == {"a"}


def test_a_seat_that_was_no_longer_held_counts_as_returned() -> None:
    """Protocol: False is no error."""
    assert returned(one_node(in_turn(ScriptedResponse(body={"returned": False}))), "a") == {"a"}


def test_a_return_survives_a_failover() -> None:
    """It is parked like any request."""
    one = one_node(down())
    one.set_behavior_at(0.4, "secondary", master(8))
    assert returned(one, "a") == {"a"}
    assert one.elapsed_s == 0.401


# --- usage and status -----------------------------------------------------------------------------


def test_usage_comes_from_the_master() -> None:
    """Protocol: 421 elsewhere."""
    one = ScriptedTriad()
    one.set_behavior("primary", standby("secondary", 8))
    one.set_behavior("secondary", master(8))
    assert one.run(fetch_usage(one.context, now=one.runner.now, timeout_s=5.0)) == ()
    assert one.request_counts() == {"primary": 1, "secondary": 1}


def test_usage_ends_as_a_checkout_does() -> None:
    """api.md: TriadUnavailable and ProtocolError."""
    one = ScriptedTriad()
    for name in ("primary", "secondary", "tertiary"):
        one.set_behavior(name, down())
    with pytest.raises(NoServerReachable, match="tried usage"):
        one.run(fetch_usage(one.context, now=one.runner.now, timeout_s=1.0))
    odd = one_node(denying_master(7, "feature-unknown"))
    with pytest.raises(ProtocolError):
        odd.run(fetch_usage(odd.context, now=odd.runner.now, timeout_s=1.0))


def state(name: str, *, term: int = 7, quorum: bool = True) -> NodeBehavior:
    """A node that reports this state."""

    def answers(_part: NodeBehavior, _call: PendingRequest, _now: float) -> ScriptedResponse:
        return ScriptedResponse(body={"state": name, "quorum": quorum, "master": "primary"})

    return master(term, answers)


def seen(
    *parts: NodeBehavior, servers: str = "27000@lic1,27001@lic2,27002@lic3"
) -> tuple[ScriptedTriad, TriadStatus]:
    """Return the status of a triad whose nodes behave like this."""
    one = ScriptedTriad(servers=servers)
    for name, part in zip(("primary", "secondary", "tertiary"), parts, strict=False):
        one.set_behavior(name, part)
    return one, one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0))


def test_a_status_asks_every_node_at_once() -> None:
    """api.md: ``status``; a silent node is ``unreachable``, not an error."""
    one, found = seen(state("master"), frozen(), down())
    assert [node.state for node in found.nodes] == ["master", "unreachable", "unreachable"]
    assert [node.reachable for node in found.nodes] == [True, False, False]
    assert "timed out" in found.nodes[1].detail
    assert "refused" in found.nodes[2].detail
    assert found.master == found.nodes[0]
    assert found.nodes[0].role == Role.PRIMARY
    assert found.nodes[0].master == Role.PRIMARY
    assert found.nodes[0].term == 7
    # The silent node is asked once more, on a new connection.
    assert one.elapsed_s == 2.0
    assert one.request_counts() == {"primary": 1, "secondary": 2, "tertiary": 1}


def test_of_two_masters_in_a_status_the_higher_term_counts() -> None:
    """T7; protocol, Identity."""
    assert (
        seen(state("master", term=7), state("master", term=8), down())[1].master
        == seen(down(), state("master", term=8), down())[1].master
    )
    assert seen(state("master"), state("master"), down())[1].master is None
    assert seen(state("master", quorum=False), state("dreaming"), down())[1].master is None


def test_a_foreign_server_is_unreachable_with_a_reason() -> None:
    """Protocol: such a reply counts as no answer."""
    _, found = seen(unrelated_service(), denying_master(7, "bad-request"), fails_once_then(TAKEN))
    assert [node.state for node in found.nodes] == ["unreachable"] * 3
    assert "must be JSON" in found.nodes[0].detail
    assert isinstance(found.nodes[1], NodeStatus)


def test_a_status_identifies_the_master() -> None:
    """The next checkout is one request."""
    one, _ = seen(state("standby", term=8), state("master", term=8), state("standby", term=8))
    assert one.tracker.topology.master == 1


def test_a_status_finds_a_server_without_a_port_among_ten_and_forgets_one_that_is_gone() -> None:
    """N2; T13: it takes another port when it starts again."""
    one = ScriptedTriad(servers="@lic1")
    one.listening_ports[0] = 27003
    one.set_behavior("primary", state("master"))
    found = one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0))
    assert found.nodes[0].endpoint.port == 27003
    assert found.nodes[0].state == "master"
    assert one.tracker.topology.nodes[0].port == 27003
    one.listening_ports[0] = 27004
    assert (
        one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0)).nodes[0].state
        == "unreachable"
    )
    assert (
        one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0)).nodes[0].endpoint.port
        == 27004
    )


def test_an_answer_on_one_port_outweighs_silence_on_the_others() -> None:
    """N2: a firewall may drop requests to the nine others."""
    one = ScriptedTriad(servers="@lic1")
    one.listening_ports[0], one.wrong_port_outcome = 27003, NO_RESPONSE
    one.set_behavior("primary", state("master"))
    found = one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0))
    assert found.nodes[0].state == "master"
    assert found.nodes[0].endpoint.port == 27003
    assert one.tracker.topology.nodes[0].port == 27003


def test_a_status_may_spend_its_whole_timeout_on_connecting() -> None:
    """A node behind a slow name server is not unreachable, and there is no other node to try."""
    calls = next(fetch_status(ScriptedTriad().context, now=10.0, timeout_s=5.0)).start
    assert [call.connect_deadline for call in calls] == [15.0] * 3


def test_after_a_failed_master_a_status_is_still_asked_of_all() -> None:
    """Knowledge of failures concerns requests to the master only."""
    one = ScriptedTriad()
    one.set_known_master()
    one.tracker.update(NodeFailed(node=0, term=7))
    one.run(fetch_status(one.context, now=one.runner.now, timeout_s=2.0))
    assert one.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}


def test_a_request_is_parked_for_at_most_30_s() -> None:
    """Protocol, Parking."""
    one = ScriptedTriad()
    for name in ("primary", "secondary", "tertiary"):
        one.set_behavior(name, electing(7))
    one.set_behavior_at(200.0, "secondary", master(8))
    one.checkout(timeout_s=300.0)
    waits = {dict(call.request.headers).get("Prefer") for call in one.requests_to("secondary")}
    assert waits == {f"wait={MAX_LONG_POLL_S}"}


def test_a_grant_of_another_id_counts_as_no_answer() -> None:
    """The node confuses its clients."""
    one = one_node(
        in_turn(
            ScriptedResponse(status=201, body={**sender_fields(), **grant_body("another")}), GRANTED
        )
    )
    one.set_behavior("secondary", down())
    one.set_behavior("tertiary", down())
    assert one.checkout().grant.id == "id-1"
