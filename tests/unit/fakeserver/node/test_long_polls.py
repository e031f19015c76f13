"""Long polls: requests that a node holds until a new master is elected (T9)."""

from __future__ import annotations

from dataclasses import replace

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
    InMemoryTriad,
)

CHECKOUT = Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER)
RENEWAL = Renew(ids=("unknown",))
NO_MASTER = MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1)


def triad_with_crashed_primary() -> InMemoryTriad:
    """Return a triad whose primary, the master of term 1, has just crashed."""
    triad = InMemoryTriad()
    triad.start(*PEER_ROLES[PRIMARY], PRIMARY)
    assert triad.advance_until_serving(0.1) is PRIMARY
    triad.advance(0.5)
    triad.crash(PRIMARY)
    return triad


def problem_type(triad: InMemoryTriad, token: int) -> str:
    """Return the last part of an error response's type URN, such as "no-quorum"."""
    return str(triad.responses[token].body["type"]).rpartition(":")[2]


def test_long_poll_is_served_as_soon_as_node_becomes_master() -> None:
    """The response includes the time waited, because the lease only starts when it is granted."""
    triad = triad_with_crashed_primary()
    sent_at = triad.now
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    assert triad.advance_until_serving(1.0) is SECONDARY
    waited_s = triad.now - sent_at
    assert token not in triad.responses
    triad.advance(0.01)  # Replicating the grant takes a round trip.
    assert triad.responses[token].status == 201
    assert triad.responses[token].body["waited_s"] == pytest.approx(waited_s, abs=0.005)


def test_long_poll_is_redirected_when_other_node_becomes_master() -> None:
    triad = triad_with_crashed_primary()
    token = triad.send_request(TERTIARY, CHECKOUT, park_s=5, after_term=1)
    triad.advance_until_serving(1.0)
    triad.advance(0.01)
    assert triad.responses[token].status == 421
    assert triad.responses[token].body["master"] == "secondary"


def test_long_poll_waits_only_if_known_master_failed_for_client() -> None:
    """``after_term`` is the term of the master that the client saw fail.

    The secondary still considers the master of term 1 alive.
    """
    triad = triad_with_crashed_primary()
    redirected_token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=0)
    assert triad.responses[redirected_token].status == 421
    waiting_token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    assert waiting_token not in triad.responses


def test_serving_master_ignores_after_term() -> None:
    """``after_term`` asks for a master newer than that term, but the client may be mistaken."""
    triad = triad_with_crashed_primary()
    triad.advance_until_serving(1.0)
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=99)
    triad.advance(0.01)
    assert triad.responses[token].status == 201


def test_request_without_long_poll_is_rejected_immediately() -> None:
    triad = triad_with_crashed_primary()
    token = triad.send_request(SECONDARY, CHECKOUT, after_term=1)
    assert problem_type(triad, token) == "not-master"


def test_long_poll_without_quorum_times_out_with_503() -> None:
    triad = triad_with_crashed_primary()
    triad.cut_link(SECONDARY, TERTIARY)
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=1, after_term=1)
    triad.advance(0.99)
    assert token not in triad.responses
    triad.advance(0.02)
    assert triad.responses[token].status == 503
    assert problem_type(triad, token) == "no-quorum"


def test_no_master_with_quorum_is_reported_as_electing() -> None:
    no_master = MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1)
    assert no_master.no_master_response().body["type"] == "urn:palclient:problem:electing"


def test_long_poll_of_disconnected_client_takes_no_seat() -> None:
    """The client disconnects while its checkout waits (``park_s``) for the secondary's election."""
    triad = triad_with_crashed_primary()
    token = triad.send_request(SECONDARY, CHECKOUT, park_s=5, after_term=1)
    triad.disconnect_client(SECONDARY, token)
    triad.advance_until_serving(1.0)
    triad.advance(0.1)

    assert token not in triad.responses
    usage = triad.send_request(SECONDARY, Usage())
    features = triad.responses[usage].body["features"]
    assert isinstance(features, list)
    assert features[0]["in_use"] == 0


def test_stopping_node_fails_long_polls_with_503() -> None:
    triad = triad_with_crashed_primary()
    token = triad.send_request(TERTIARY, CHECKOUT, park_s=5, after_term=1)
    triad.stop(TERTIARY)
    assert triad.responses[token].status == 503
    assert TERTIARY in triad.halt_reasons


def test_long_polls_are_served_in_arrival_order() -> None:
    """Three checkouts each wait up to 5 s (``park_s``) at the secondary until it is elected."""
    triad = triad_with_crashed_primary()
    ids = ("one", "two", "three")
    tokens = [
        triad.send_request(
            SECONDARY,
            Checkout(id=checkout_id, feature="RISK", version="0", count=1, holder=HOLDER),
            park_s=5,
            after_term=1,
        )
        for checkout_id in ids
    ]
    triad.advance(FAILOVER_S + 0.1)
    # The pool has two seats.
    assert [triad.responses[token].status for token in tokens] == [201, 201, 409]


def test_new_master_serves_long_polls_in_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The burst of renewals after a failover must not delay heartbeats."""
    triad = triad_with_crashed_primary()
    node = triad.node(SECONDARY)
    batch_sizes = list[int]()
    handle = node.handle

    def count_responses(event: Event, now: float) -> tuple[Effect, ...]:
        effects = handle(event, now)
        batch_sizes.append(sum(isinstance(effect, Answer) for effect in effects))
        return effects

    monkeypatch.setattr(node, "handle", count_responses)
    tokens = [triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1) for _ in range(1_000)]
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses.keys() >= set(tokens)
    assert max(batch_sizes) == LONG_POLL_BATCH_SIZE


def test_new_request_does_not_overtake_pending_long_polls() -> None:
    """Requests that waited for the election (``park_s``) are served first, in batches.

    Both checkouts need the whole pool, and the first waits behind three batches of renewals.
    """
    triad = triad_with_crashed_primary()
    for _ in range(3 * LONG_POLL_BATCH_SIZE):
        triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1)
    early_checkout, late_checkout = (
        Checkout(id=checkout_id, feature="RISK", version="0", count=2, holder=HOLDER)
        for checkout_id in "ab"
    )
    early_token = triad.send_request(SECONDARY, early_checkout, park_s=5, after_term=1)

    assert triad.advance_until_serving(1.0) is SECONDARY
    late_token = triad.send_request(SECONDARY, late_checkout)
    triad.advance(0.1)
    assert triad.responses[early_token].status == 201
    assert triad.responses[late_token].status == 409


def test_long_polled_renewal_is_served_after_failover() -> None:
    triad = triad_with_crashed_primary()
    token = triad.send_request(SECONDARY, RENEWAL, park_s=5, after_term=1)
    triad.advance(FAILOVER_S + 0.1)
    assert triad.responses[token].status == 200


def test_long_poll_is_redirected_when_previous_master_reappears() -> None:
    """A request that arrives while no master is known must be redirected once one is known.

    ``pop_finished`` skips its scan if the master is unchanged, which must not apply here.
    """
    long_polls = LongPollQueue()
    known_master = MasterRedirectInfo(master=SECONDARY, master_term=3, quorum=True, retry_s=0.1)
    # Let the queue record this master before the request arrives.
    long_polls.pop_finished(known_master, now=0.0)
    call = ClientCall(token=1, request=CHECKOUT, park_s=5)
    rejection = long_polls.enqueue_or_reject(call, NO_MASTER, now=1.0)
    assert rejection is None
    [(token, response)] = long_polls.pop_finished(known_master, now=2.0)
    assert token == 1
    assert response.status == 421
    assert response.body["master"] == "secondary"


def test_long_poll_count_and_duration_are_limited() -> None:
    long_polls = LongPollQueue()
    for token in range(MAX_LONG_POLLS):
        call = ClientCall(token=token, request=CHECKOUT, park_s=1e9)
        assert long_polls.enqueue_or_reject(call, NO_MASTER, now=0.0) is None
    assert long_polls.next_deadline == MAX_LONG_POLL_S

    rejection = long_polls.enqueue_or_reject(
        ClientCall(token=MAX_LONG_POLLS, request=CHECKOUT, park_s=1), NO_MASTER, 0.0
    )
    assert rejection is not None
    assert rejection.body["type"] == "urn:palclient:problem:overloaded"
    assert len(long_polls.pop_finished(NO_MASTER, MAX_LONG_POLL_S)) == MAX_LONG_POLLS


def test_long_poll_is_popped_only_once() -> None:
    long_polls = LongPollQueue()
    call = ClientCall(token=1, request=replace(CHECKOUT, queue=True), park_s=5.0)
    no_master = MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1)
    rejection = long_polls.enqueue_or_reject(call, no_master, now=0.0)
    assert rejection is None
    assert [poll.call for poll in long_polls.pop_oldest()] == [call]
    assert long_polls.pop_oldest() == ()
