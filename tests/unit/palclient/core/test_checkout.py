"""The checkout and check-in flows, against scripted nodes."""

from __future__ import annotations

import json
from itertools import pairwise

import pytest

from palclient.core.checkout import send_checkin
from palclient.core.wire.protocol import MAX_LONG_POLL_S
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
from tests.support.simulated.runner import ScriptedResponse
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


def master_responding(*responses: ScriptedResponse) -> NodeBehavior:
    """Return a master that sends these responses in order, then repeats the last one."""
    remaining = list(responses)
    return master(
        7,
        lambda _behavior, _request, _now: remaining.pop(0) if len(remaining) > 1 else remaining[0],
    )


def queued(position: int, of: int = 5, poll_s: float = 5.0) -> ScriptedResponse:
    """Return a 202 response that reports this position in the queue for seats."""
    return ScriptedResponse(
        status=202, body={"id": "id-1", "position": position, "of": of, "poll_s": poll_s}
    )


GRANTED = ScriptedResponse(status=201, body=grant_body("id-1"))
SEATS_TAKEN = ScriptedResponse(
    status=409,
    body=problem_body(
        "seats-taken", detail="All 5 seats of CAD are taken.", in_use=5, total=5, code=-4
    ),
)


def triad_with_master(behavior: NodeBehavior, *, random: float = 0.0) -> ScriptedTriad:
    """Return a triad whose primary has this behavior, and is known to the client as master."""
    triad = ScriptedTriad(random=random)
    triad.set_known_master()
    triad.set_behavior("primary", behavior)
    return triad


def master_truncating_first_response(response: ScriptedResponse) -> NodeBehavior:
    """Return a master that sends truncated JSON once, and ``response`` from then on."""
    return master_responding(ScriptedResponse(body=b'{"node": "27000@pri'), response)


# --- Denials ---


@pytest.mark.parametrize("problem", DENIALS)
def test_denial_raises_server_message_without_trying_other_nodes(problem: str) -> None:
    triad = triad_with_master(denying_master(7, problem, detail="Because.", code=-99))
    with pytest.raises(CheckoutDenied, match=r"CAD: \(-99\) Because\.") as exc_info:
        triad.checkout(wait_s=60.0)
    error = exc_info.value

    assert error.feature == "CAD"
    assert error.reason == problem
    assert error.code == -99
    assert error.retryable is False
    assert error.advice
    assert triad.request_counts() == {"primary": 1}
    assert not triad.progress.may_hold_seats


@pytest.mark.parametrize("problem", ["seats-taken", "over-max", "reserved"])
def test_full_pool_raises_retryable_seats_taken(problem: str) -> None:
    triad = triad_with_master(denying_master(7, problem, in_use=5, total=5, retry_after_s=3))
    with pytest.raises(SeatsTaken) as exc_info:
        triad.checkout()
    error = exc_info.value

    assert error.reason == problem
    assert error.in_use == 5
    assert error.total == 5
    assert error.retry_after_s == 3.0
    assert error.retryable is True
    assert triad.request_counts() == {"primary": 1}
    assert not triad.progress.may_hold_seats


@pytest.mark.parametrize(
    "problem", ["bad-request", "too-large", "unsupported-version", "other-request", "id-returned"]
)
def test_invalid_request_raises_protocol_error(problem: str) -> None:
    triad = triad_with_master(denying_master(7, problem))
    with pytest.raises(ProtocolError, match=problem) as exc_info:
        triad.checkout()
    assert exc_info.value.code == -1


ERROR_BY_PROBLEM: dict[str, type[PalError]] = {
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


@pytest.mark.parametrize("problem", STATUS_BY_PROBLEM)
def test_each_problem_type_raises_expected_error(problem: str) -> None:
    triad = triad_with_master(
        denying_master(7, problem, master="secondary" if problem == "not-master" else None)
    )
    triad.set_behavior("secondary", down())
    triad.set_behavior("tertiary", down())
    with pytest.raises(PalError) as exc_info:
        triad.checkout(timeout_s=2.0)

    assert type(exc_info.value) is ERROR_BY_PROBLEM[problem]
    # Requests per second and node: there was no retry storm.
    assert triad.peak_request_rate() <= 8


def test_denial_after_lost_response_still_requires_checkin() -> None:
    """The first request may yet take a seat, so the client must clean up (``may_hold_seats``)."""
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", master_truncating_first_response(SEATS_TAKEN))
    triad.set_behavior("secondary", down())
    triad.set_behavior("tertiary", down())
    with pytest.raises(SeatsTaken):
        triad.checkout()

    assert triad.progress.may_hold_seats


def test_denial_requires_checkin_if_frozen_master_has_request() -> None:
    """The frozen master may still grant the seat, so the client must clean up."""
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", frozen())
    triad.set_behavior("secondary", denying_master(8, "seats-taken"))
    with pytest.raises(SeatsTaken):
        triad.checkout()

    assert triad.progress.may_hold_seats


def test_denial_needs_no_checkin_if_only_long_poll_is_pending() -> None:
    """After a denial, the client need not clean up a long poll that is still waiting.

    The tertiary drops it when the client closes the connection, so it cannot take a seat.
    """
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", down())
    triad.set_behavior("tertiary", electing(term=7))
    triad.set_behavior_at(0.3, "secondary", denying_master(8, "seats-taken"))
    with pytest.raises(SeatsTaken):
        triad.checkout()

    assert not triad.progress.may_hold_seats


def test_truncated_response_is_retried_with_same_checkout_id() -> None:
    """Reusing the ID makes the retry idempotent, so it cannot take a second seat."""
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", master_truncating_first_response(GRANTED))
    triad.set_behavior("secondary", down())
    triad.set_behavior("tertiary", down())
    result = triad.checkout()

    # A round trip of 1 ms, plus the retry delay of 0.5 s.
    assert result.sent_at == pytest.approx(triad.started_at + 0.501)
    assert [lease_ids_of(request) for request in triad.requests_to("primary")] == [
        ("id-1",),
        ("id-1",),
    ]
    assert triad.requests_to("primary")[0].request == triad.requests_to("primary")[1].request


def test_long_poll_wait_is_capped() -> None:
    triad = ScriptedTriad()
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior(role, electing(term=7))
    triad.set_behavior_at(200.0, "secondary", master(term=8))
    triad.checkout(timeout_s=300.0)
    waits = {
        dict(request.request.headers).get("Prefer") for request in triad.requests_to("secondary")
    }

    assert waits == {f"wait={MAX_LONG_POLL_S}"}


def test_grant_for_other_checkout_id_is_ignored_and_retried() -> None:
    triad = triad_with_master(
        master_responding(
            ScriptedResponse(status=201, body={**sender_fields(), **grant_body("another")}), GRANTED
        )
    )
    triad.set_behavior("secondary", down())
    triad.set_behavior("tertiary", down())
    assert triad.checkout().grant.id == "id-1"


# --- Queueing ---


def test_checkout_without_wait_does_not_queue() -> None:
    triad = triad_with_master(master_responding(SEATS_TAKEN))
    with pytest.raises(SeatsTaken):
        triad.checkout()
    assert json.loads(triad.requests_to("primary")[0].request.body)["queue"] is False


def test_queued_checkout_polls_until_granted() -> None:
    """The poll interval shrinks as the checkout moves up the queue."""
    triad = triad_with_master(
        master_responding(queued(position=3), queued(position=2), queued(position=1), GRANTED)
    )
    triad.checkout(wait_s=60.0)
    assert triad.request_times("primary") == pytest.approx([0.0, 0.6, 1.0, 1.2], abs=0.01)
    assert triad.waiting_events == [
        Waiting(lease_id="id-1", position=position, of=5) for position in (3, 2, 1)
    ]
    assert json.loads(triad.requests_to("primary")[0].request.body)["queue"] is True
    assert triad.request_counts() == {"primary": 4}


@pytest.mark.parametrize("position, max_extra_polls", [(1, 19), (10, 6), (25, 0), (500, 0)])
def test_queue_polling_backs_off_to_server_interval(position: int, max_extra_polls: int) -> None:
    """The server requests a poll every 5 s. The client may poll faster only for the first 26 s."""
    triad = triad_with_master(master_responding(queued(position)))
    with pytest.raises(SeatsTaken):
        triad.checkout(wait_s=300.0)
    # The last poll is early, because the wait expires.
    times = triad.request_times("primary")[:-1]

    assert {round(later - earlier, 2) for earlier, later in pairwise(times) if earlier > 26} == {
        5.0
    }
    # The nearer its position is to the front of the queue, the more early polls a client sends.
    assert len(times) <= 300 / 5 + max_extra_polls
    # Those extra polls do not flood the application with Waiting events.
    assert len(triad.waiting_events) <= 300 / 5 + 2


def test_jitter_shortens_queue_poll_interval() -> None:
    """A late poll could lose the queue position, so maximum jitter cuts 5 s to 3.75 s."""
    triad = triad_with_master(master_responding(queued(position=50), GRANTED), random=1.0)
    triad.checkout(wait_s=60.0)
    assert triad.request_times("primary") == [0.0, 3.751]


def test_queued_checkout_raises_seats_taken_when_wait_expires() -> None:
    triad = triad_with_master(master_responding(queued(position=3)))
    with pytest.raises(SeatsTaken, match="position 3 of 5") as exc_info:
        triad.checkout(wait_s=12.0)
    assert triad.request_times("primary")[-1] == 12.0
    assert triad.elapsed_s == 12.001
    # The queue entry still needs a check-in.
    assert triad.progress.may_hold_seats
    # FLEXnet's error code for a full pool.
    assert exc_info.value.code == -4


@pytest.mark.parametrize("poll_s", [0, 1e-9, 0.05])
def test_tiny_poll_interval_from_server_causes_no_request_storm(poll_s: float) -> None:
    triad = triad_with_master(master_responding(queued(position=3, poll_s=poll_s)))
    with pytest.raises(SeatsTaken):
        triad.checkout(wait_s=3.0)
    assert triad.peak_request_rate() <= 11


def test_server_without_queue_is_polled_every_second() -> None:
    """Such a server denies the checkout even though the client offers to queue."""
    triad = triad_with_master(master_responding(SEATS_TAKEN, SEATS_TAKEN, GRANTED))
    triad.checkout(wait_s=60.0)
    assert triad.request_times("primary") == [0.0, 1.001, 2.002]


@pytest.mark.parametrize(
    "retry_after_s, expected_poll_at", [(0.001, 0.101), (0.5, 0.501), (7.0, 7.001), (3600.0, 20.0)]
)
def test_retry_after_sets_poll_interval_for_full_pool(
    retry_after_s: float, expected_poll_at: float
) -> None:
    """The interval is at least 0.1 s, and at most the remaining wait."""
    denial = ScriptedResponse(
        status=409, body=problem_body("seats-taken", retry_after_s=retry_after_s)
    )
    triad = triad_with_master(master_responding(denial, GRANTED))
    triad.checkout(wait_s=20.0)
    assert triad.request_times("primary") == [0.0, expected_poll_at]


def test_polling_full_pool_stops_when_wait_expires() -> None:
    triad = triad_with_master(master_responding(SEATS_TAKEN))
    with pytest.raises(SeatsTaken, match="All 5 seats of CAD are taken"):
        triad.checkout(wait_s=2.5)
    assert triad.elapsed_s == 2.501
    assert not triad.progress.may_hold_seats


def test_checkout_with_unlimited_wait_survives_failover() -> None:
    """Each response to a queue poll restarts the 10 s timeout."""
    triad = triad_with_master(master_responding(queued(position=1)))
    triad.set_behavior_at(100.0, "primary", down())
    triad.set_behavior_at(104.0, "secondary", master(term=8))
    result = triad.checkout(wait_s=float("inf"), timeout_s=10.0)

    assert result.grant.term == 8
    assert 104.0 < triad.elapsed_s < 105.0


def test_outage_while_queued_raises_checkout_timeout() -> None:
    triad = triad_with_master(master_responding(queued(position=1)))
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior_at(1.0, role, down())
    with pytest.raises(CheckoutTimeout) as exc_info:
        triad.checkout(wait_s=60.0, timeout_s=10.0)

    # -7 is the documented error code for a timeout.
    assert exc_info.value.code == -7
    # The 10 s timeout starts with the outage, at 1 s.
    assert 11.0 <= triad.elapsed_s < 11.25
    # The queued checkout may have been granted.
    assert triad.progress.may_hold_seats


def test_lost_response_requires_checkin_despite_later_denials() -> None:
    triad = triad_with_master(master_responding(ScriptedResponse(body=b"{"), SEATS_TAKEN))
    triad.set_behavior("secondary", down())
    triad.set_behavior("tertiary", down())
    with pytest.raises(SeatsTaken):
        triad.checkout(wait_s=2.5)
    assert triad.progress.may_hold_seats


def test_checkout_that_reached_no_server_needs_no_checkin() -> None:
    triad = ScriptedTriad()
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior(role, down())
    with pytest.raises(NoServerReachable):
        triad.checkout(wait_s=60.0, timeout_s=1.0)
    assert not triad.progress.may_hold_seats


def test_queued_checkout_is_denied_when_license_expires() -> None:
    triad = triad_with_master(
        master_responding(
            queued(position=1), ScriptedResponse(status=403, body=problem_body("expired"))
        )
    )
    with pytest.raises(CheckoutDenied) as exc_info:
        triad.checkout(wait_s=60.0)
    assert exc_info.value.reason == "expired"


@pytest.mark.parametrize("timeout_s, wait_s", [(0.0, 0.0), (0.3, 0.0), (2.0, 3.0), (10.0, 1.0)])
@pytest.mark.parametrize(
    "behavior",
    [
        down(),
        frozen(),
        no_quorum(term=7),
        electing(term=7, parks_requests=False),
        standby("secondary", term=7),
        master_responding(queued(position=2)),
        master_responding(SEATS_TAKEN),
    ],
)
def test_failing_checkout_finishes_within_timeout_plus_wait(
    behavior: NodeBehavior, timeout_s: float, wait_s: float
) -> None:
    triad = ScriptedTriad()
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior(role, behavior)
    with pytest.raises(PalError):
        triad.checkout(timeout_s=timeout_s, wait_s=wait_s)
    # A timeout of 0 allows one attempt per node, which takes up to 1.35 s.
    assert triad.elapsed_s <= (timeout_s or 1.35) + wait_s + 0.002
    # Requests per second and node: there was no retry storm.
    assert triad.peak_request_rate() <= 8


def test_grant_with_wrong_nonce_raises_and_requires_checkin() -> None:
    triad = triad_with_master(
        master_responding(
            ScriptedResponse(status=201, body={**grant_body("id-1"), "nonce": "another"})
        )
    )
    with pytest.raises(ProtocolError, match='nonce must be "n" as in the request, got "another"'):
        triad.checkout()
    assert triad.progress.may_hold_seats


def test_interrupted_checkout_cancels_request_and_requires_checkin() -> None:
    """Ctrl-C can arrive at any time, so ``may_hold_seats`` is set from the first request on."""
    triad = ScriptedTriad()
    task = triad.spawn(triad.checkout_flow())
    assert triad.progress.may_hold_seats

    triad.runner.close(task)
    assert triad.progress.may_hold_seats
    assert [entry.request.id for entry in triad.runner.cancelled_requests] == [1]


# --- Check-ins ---


def confirmed_checkins(triad: ScriptedTriad, *ids: str, timeout_s: float = 2.0) -> frozenset[str]:
    """Check in these lease IDs, and return those that a master confirmed."""
    return triad.run(
        send_checkin(ids, triad.context, now=triad.runner.now, timeout_s=timeout_s)
    ).ids


def test_checkin_uses_delete_for_one_id_and_post_for_several() -> None:
    triad = triad_with_master(master(term=7))
    assert confirmed_checkins(triad, "a") == {"a"}
    assert confirmed_checkins(triad, "a", "b") == {"a", "b"}
    assert [request.request.method for request in triad.requests_to("primary")] == [
        "DELETE",
        "POST",
    ]


def test_large_checkin_completes_when_network_drops_large_batches() -> None:
    """A closing client has only 2 s to find a batch size that gets through."""
    ids = {f"id-{number}" for number in range(200)}
    assert confirmed_checkins(triad_with_master(master_dropping_batches_over(12)), *ids) == ids


def test_failed_checkin_returns_within_2_s_without_raising() -> None:
    """All three nodes fail in the same way, so none confirms the check-in of lease "a"."""
    for behavior in (
        down(),
        frozen(),
        no_quorum(term=7),
        unrelated_service(),
        denying_master(7, "bad-request"),
        denying_master(7, "boiler-exploded"),
    ):
        triad = triad_with_master(behavior)
        for role in ("secondary", "tertiary"):
            triad.set_behavior(role, behavior)
        assert confirmed_checkins(triad, "a") == frozenset()
        assert triad.elapsed_s <= 2.0


def test_checkin_ignores_unrequested_ids_in_response() -> None:
    triad = triad_with_master(
        master_responding(ScriptedResponse(body={"results": {"a": True, "zzz": True}}))
    )
    assert confirmed_checkins(triad, "a", "b") == {"a"}


def test_checkin_of_seat_no_longer_held_counts_as_confirmed() -> None:
    assert confirmed_checkins(
        triad_with_master(master_responding(ScriptedResponse(body={"returned": False}))), "a"
    ) == {"a"}


def test_checkin_completes_as_soon_as_new_master_is_elected() -> None:
    triad = triad_with_master(down())
    triad.set_behavior_at(0.4, "secondary", master(term=8))
    assert confirmed_checkins(triad, "a") == {"a"}
    assert triad.elapsed_s == 0.401
