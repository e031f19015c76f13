"""``fail_at``: a node that crashes at a failpoint neither loses a seat nor counts it twice.

Like a real client, the tests retry a checkout with the same ID until they get a response.
"""

from __future__ import annotations

import http.client
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeNode, FakeTriad, FakeTriadError
from fakeserver.faults.failpoints import PLACES
from fakeserver.runtime.clock import now_s
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S, request_node, wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S, SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real


def long_param(*values: str) -> Any:
    """Mark parameters that ``make test-long`` runs, because each takes a failover or two."""
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture(scope="module")
def shared_triad() -> Iterator[FakeTriad]:
    """Run one triad for all tests of this module."""
    with FakeTriad(features={"X": 5}, ttl_s=30.0) as triad:  # no client renews leases here
        yield triad


@pytest.fixture
def triad(shared_triad: FakeTriad) -> FakeTriad:
    """Reset the shared triad, and wait until it has a master."""
    shared_triad.reset()
    shared_triad.wait_until_serving(WAIT_TIMEOUT_S)
    return shared_triad


@pytest.fixture
def steady_triad() -> Iterator[FakeTriad]:
    """Run a triad that keeps its master on a busy machine, for the tests without a failover."""
    with FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def try_checkout(node: FakeNode, checkout_id: str) -> int | None:
    """Request a seat; return the HTTP status, or None if the node does not respond."""
    try:
        return request_node(node, "PUT", f"/v1/checkouts/{checkout_id}", CHECKOUT_BODY)[0]
    except (OSError, http.client.HTTPException):
        return None


def checkout_on_primary(triad: FakeTriad, checkout_id: str) -> int | None:
    """Like `try_checkout`, but wait out an election that a busy machine has caused."""
    statuses = []

    def has_final_status() -> bool:
        statuses.append(try_checkout(triad.primary, checkout_id))
        return statuses[-1] not in {421, 503}

    wait_for(has_final_status, "the primary is master")
    return statuses[-1]


def checkout_on_any_node(triad: FakeTriad, checkout_id: str) -> int:
    """Retry on all nodes until one grants the seat; return 201 if it is new, or 200 if not."""

    def try_all_nodes() -> int | None:
        for node in triad.nodes:
            status = try_checkout(node, checkout_id)
            if status in {200, 201}:
                return status
        return None

    return wait_for(try_all_nodes, "the seat is granted") or 0


def count_seats_in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use, waiting for any failover to finish."""

    def read_features():
        # This is None if the master hands over in the meantime.
        return (triad.wait_for_master(WAIT_TIMEOUT_S).inside("/v1/usage") or {}).get("features")

    return int(wait_for(read_features, "usage")[0]["in_use"])


def was_killed_at(triad: FakeTriad, node: FakeNode, failpoint: str) -> bool:
    """Return whether the journal shows that the node hit this failpoint and no other."""
    return [
        entry.facts["place"]
        for entry in triad.journal.named("failpoint")
        if entry.node == node.role
    ] == [failpoint]


@pytest.mark.parametrize(
    "failpoint",
    [
        long_param("before_persist"),
        long_param("after_persist_before_replicate"),
        "after_replicate_before_reply",
    ],
)
def test_retry_after_master_crash_during_checkout_uses_one_seat(
    triad: FakeTriad, failpoint: str
) -> None:
    checkout_id = str(uuid.uuid4())
    triad.primary.fail_at(failpoint)
    wait_for(lambda: triad.primary.is_master, "the failpoint is armed, but not reached yet")
    assert checkout_on_primary(triad, checkout_id) is None

    triad.primary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(triad, triad.primary, failpoint)

    status = checkout_on_any_node(triad, checkout_id)
    # The new master already has the checkout (200) only if it was replicated.
    assert status == (200 if failpoint == "after_replicate_before_reply" else 201)
    assert count_seats_in_use(triad) == 1

    triad.primary.restart()
    wait_for(lambda: triad.primary.is_master, "the primary is master again")
    assert checkout_on_primary(triad, checkout_id) == 200
    assert count_seats_in_use(triad) == 1


def test_checkout_succeeds_when_one_follower_crashes_before_ack(steady_triad: FakeTriad) -> None:
    """The acknowledgement of the other follower is enough."""
    steady_triad.tertiary.fail_at("after_persist_before_acknowledge")
    assert try_checkout(steady_triad.primary, str(uuid.uuid4())) == 201
    steady_triad.tertiary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(steady_triad, steady_triad.tertiary, "after_persist_before_acknowledge")
    assert count_seats_in_use(steady_triad) == 1


@pytest.mark.parametrize(
    "failpoint", [long_param("before_barrier"), "mid_barrier", long_param("before_serving")]
)
def test_seat_survives_crash_of_new_master_before_it_serves(
    triad: FakeTriad, failpoint: str
) -> None:
    checkout_id = str(uuid.uuid4())
    assert checkout_on_primary(triad, checkout_id) == 201

    triad.secondary.fail_at(failpoint)
    triad.primary.kill()
    triad.secondary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(triad, triad.secondary, failpoint)

    # Restore the quorum. Status 200 means that the checkout still exists.
    triad.primary.restart()
    assert checkout_on_any_node(triad, checkout_id) == 200
    assert count_seats_in_use(triad) == 1


@pytest.mark.long
def test_election_recovers_after_voter_crashes_before_sending_vote(triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    assert checkout_on_primary(triad, checkout_id) == 201

    triad.tertiary.fail_at("after_vote_before_answer")
    triad.primary.kill()
    triad.tertiary.wait_down(WAIT_TIMEOUT_S)
    assert not triad.secondary.is_master  # It has only its own vote.

    triad.tertiary.restart()
    # Status 200 means that the checkout still exists.
    assert checkout_on_any_node(triad, checkout_id) == 200
    assert count_seats_in_use(triad) == 1


@pytest.mark.parametrize(
    "failpoint, role",
    [("before_transfer", "primary"), long_param("after_transfer_before_answer", "secondary")],
)
def test_seat_survives_crash_of_either_node_during_handover(failpoint: str, role: str) -> None:
    checkout_id = str(uuid.uuid4())
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert checkout_on_primary(triad, checkout_id) == 201

        (serving_entry,) = triad.journal.named("serving")
        wait_for(
            lambda: now_s() > serving_entry.at_s + 3 * FAST_HEARTBEAT_S,
            "three heartbeats have confirmed each link in both directions",
        )
        triad.node(role).fail_at(failpoint)

        # A graceful stop starts the handover.
        triad.primary.stop()
        triad.node(role).wait_down(WAIT_TIMEOUT_S)
        assert was_killed_at(triad, triad.node(role), failpoint)

        # Restore the quorum. Status 200 means that the checkout still exists.
        triad.node(role).restart()
        assert checkout_on_any_node(triad, checkout_id) == 200
        assert count_seats_in_use(triad) == 1


def test_heal_and_restart_both_disarm_failpoint(steady_triad: FakeTriad) -> None:
    steady_triad.primary.fail_at("after_persist_before_replicate")
    steady_triad.heal()
    assert try_checkout(steady_triad.primary, str(uuid.uuid4())) == 201
    steady_triad.tertiary.fail_at("before_persist")
    steady_triad.tertiary.restart()
    assert steady_triad.tertiary.faults == ()
    # The restarted node has not crashed, so waiting for its exit times out.
    with pytest.raises(FakeTriadError, match="The tertiary is still running after 0 s"):
        steady_triad.tertiary.wait_down(0)


def test_every_failpoint_is_tested() -> None:
    source = Path(__file__).read_text(encoding="utf-8")
    untested = [failpoint for failpoint in PLACES if f'"{failpoint}"' not in source]
    assert untested == [], "Add a test to this file that crashes a node at each of these."
