"""Requests that wait at a node until there is a master (protocol, Parking; T9)."""

from __future__ import annotations

import pytest

from fakeserver.model.events import Answer, Effect, Event
from fakeserver.model.roles import PEER_ROLES
from fakeserver.node.node import LONG_POLL_BATCH_SIZE
from palserver.model.limits import MAX_LONG_POLL_S
from palserver.model.long_poll import MAX_LONG_POLLS, LongPollQueue, MasterRedirectInfo
from palserver.model.requests import Checkout, ClientCall, Renew, Usage
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    SimulatedFakeTriad,
)

CHECKOUT = Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER)
RENEWAL = Renew(ids=("unknown",))
NOBODY = MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1)


def triad_without_master() -> SimulatedFakeTriad:
    """Return a triad whose primary was master of term 1 and was just killed."""
    triad = SimulatedFakeTriad()
    triad.start(*PEER_ROLES[PRIMARY], PRIMARY)
    assert triad.advance_until_serving(0.1) is PRIMARY
    triad.advance(0.5)
    triad.crash(PRIMARY)
    return triad


def problem_of(triad: SimulatedFakeTriad, token: int) -> str:
    """Return the name of the problem in the reply to a request."""
    return str(triad.responses[token].body["type"]).rpartition(":")[2]


def test_a_parked_request_is_served_the_moment_its_node_becomes_master() -> None:
    """Parking: the reply contains the waiting time, because the lease starts when it is served."""
    triad = triad_without_master()
    asked_at = triad.now
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    assert triad.advance_until_serving(1.0) is SECONDARY
    waited_s = triad.now - asked_at
    assert token not in triad.responses
    triad.advance(0.01)  # replication to a second node takes a round trip (E4)
    assert triad.responses[token].status == 201
    assert triad.responses[token].body["waited_s"] == pytest.approx(waited_s, abs=0.005)


def test_a_parked_request_is_sent_to_another_node_that_became_master() -> None:
    """Parking."""
    triad = triad_without_master()
    token = triad.send_request(TERTIARY, CHECKOUT, park_s=5, after_term=1)
    triad.advance_until_serving(1.0)
    triad.advance(0.01)
    assert triad.responses[token].status == 421
    assert triad.responses[token].body["master"] == "secondary"


def test_a_node_that_knows_a_master_of_a_newer_term_answers_at_once() -> None:
    """Parking: a request waits only for the end of a master that the client has seen fail."""
    triad = triad_without_master()
    known = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=0)
    assert triad.responses[known].status == 421
    seen_to_fail = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    assert seen_to_fail not in triad.responses


def test_a_serving_master_serves_whatever_the_client_has_seen_fail() -> None:
    """Parking: After-Term is about other nodes. The client may be wrong about this one."""
    triad = triad_without_master()
    triad.advance_until_serving(1.0)
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=99)
    triad.advance(0.01)
    assert triad.responses[token].status == 201


def test_without_prefer_every_node_answers_at_once() -> None:
    """Parking."""
    triad = triad_without_master()
    token = triad.send_request(SECONDARY, CHECKOUT, after_term=1)
    assert problem_of(triad, token) == "not-master"


def test_a_wait_that_times_out_ends_with_503_and_says_whether_there_is_a_quorum() -> None:
    """Parking: 503."""
    triad = triad_without_master()
    triad.cut_link(SECONDARY, TERTIARY)
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=1, after_term=1)
    triad.advance(0.99)
    assert token not in triad.responses
    triad.advance(0.02)
    assert triad.responses[token].status == 503
    assert problem_of(triad, token) == "no-quorum"

    assert NOBODY.no_master_response().body["type"] == "urn:palclient:problem:electing"


def test_a_parked_request_is_not_served_after_its_client_disconnected() -> None:
    """Parking."""
    triad = triad_without_master()
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    triad.disconnect_client(SECONDARY, token)
    triad.advance_until_serving(1.0)
    triad.advance(0.1)
    assert token not in triad.responses
    usage = triad.send_request(SECONDARY, Usage())
    features = triad.responses[usage].body["features"]
    assert isinstance(features, list)
    assert features[0]["in_use"] == 0


def test_a_node_that_stops_answers_its_parked_requests() -> None:
    """Parking: 503 when the node stops."""
    triad = triad_without_master()
    token = triad.send_request(TERTIARY, CHECKOUT, park_s=5, after_term=1)
    triad.stop(TERTIARY)
    assert triad.responses[token].status == 503
    assert TERTIARY in triad.halt_reasons


def test_parked_requests_are_served_in_order_of_arrival() -> None:
    """Parking: first come, first served, also if there are not enough seats for all."""
    triad = triad_without_master()
    ids = ("one", "two", "three")
    tokens = [
        triad.send_request(
            SECONDARY,
            Checkout(id=each, feature="RISK", version="0", count=1, holder=HOLDER),
            park_s=5,
            after_term=1,
        )
        for each in ids
    ]
    triad.advance(FAILOVER_S + 0.1)
    assert [triad.responses[token].status for token in tokens] == [201, 201, 409]


def test_a_new_master_serves_a_few_parked_requests_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A thousand clients renew at once after a failover, and heartbeats must go on."""
    triad = triad_without_master()
    node, answered = triad.node(SECONDARY), list[int]()
    handle = node.handle

    def count_answers(event: Event, now: float) -> tuple[Effect, ...]:
        effects = handle(event, now)
        answered.append(sum(isinstance(effect, Answer) for effect in effects))
        return effects

    monkeypatch.setattr(node, "handle", count_answers)
    tokens = [triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1) for _ in range(1_000)]
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses.keys() >= set(tokens)
    assert max(answered) == LONG_POLL_BATCH_SIZE


def test_a_newcomer_does_not_overtake_the_parked_requests_of_a_new_master() -> None:
    """Parking: first come, first served, although a new master needs some time for all."""
    triad = triad_without_master()
    for _ in range(3 * LONG_POLL_BATCH_SIZE):
        triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1)
    parked, late = (
        Checkout(id=each, feature="RISK", version="0", count=2, holder=HOLDER) for each in "ab"
    )
    first = triad.send_request(SECONDARY, parked, park_s=5, after_term=1)
    assert triad.advance_until_serving(1.0) is SECONDARY
    second = triad.send_request(SECONDARY, late)
    triad.advance(0.1)
    assert triad.responses[first].status == 201
    assert triad.responses[second].status == 409


def test_a_parked_renewal_is_served_too() -> None:
    """Parking applies to every request except status."""
    triad = triad_without_master()
    token = triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1)
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses[token].status == 200


def test_a_master_that_was_known_before_and_is_found_again_ends_the_wait() -> None:
    """Parking: what the node knew before the request does not count."""
    parked = LongPollQueue()
    known = MasterRedirectInfo(master=SECONDARY, master_term=3, quorum=True, retry_s=0.1)
    parked.pop_finished(known, 0.0)
    assert (
        parked.enqueue_or_reject(ClientCall(token=1, request=CHECKOUT, park_s=5), NOBODY, 1.0)
        is None
    )
    assert [token for token, _ in parked.pop_finished(known, 2.0)] == [1]


def test_the_length_and_the_number_of_waits_are_limited() -> None:
    """Every wait and every queue has a limit."""
    parked = LongPollQueue()
    for token in range(MAX_LONG_POLLS):
        assert (
            parked.enqueue_or_reject(
                ClientCall(token=token, request=CHECKOUT, park_s=1e9), NOBODY, 0.0
            )
            is None
        )
    assert parked.next_deadline == MAX_LONG_POLL_S
    refused = parked.enqueue_or_reject(
        ClientCall(token=MAX_LONG_POLLS, request=CHECKOUT, park_s=1), NOBODY, 0.0
    )
    assert refused is not None
    assert refused.body["type"] == "urn:palclient:problem:overloaded"
    assert len(parked.pop_finished(NOBODY, MAX_LONG_POLL_S)) == MAX_LONG_POLLS
