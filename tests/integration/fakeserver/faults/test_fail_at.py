"""Nodes that are killed at failpoints (F). Replies stay true, and no seat is counted twice.

Like every client, the tests repeat a request under the same id until it is answered.
"""

from __future__ import annotations

import http.client
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from fakeserver import FakeNode, FakeTriad, FakeTriadError
from fakeserver.faults.failpoints import PLACES
from fakeserver.runtime.clock import now_s
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S, request_node, wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S

pytestmark = pytest.mark.real


def slow(*values: str) -> Any:
    """Mark parameters that only ``make test-all`` runs, because each takes a failover or two."""
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.fixture(scope="module")
def shared() -> Iterator[FakeTriad]:
    """One triad for all tests of this module."""
    with FakeTriad(features={"X": 5}, ttl_s=30.0) as triad:  # no client renews leases here
        yield triad


@pytest.fixture
def triad(shared: FakeTriad) -> FakeTriad:
    """The triad in its initial state."""
    shared.reset()
    shared.wait_until_serving(WAIT_TIMEOUT_S)
    return shared


def put(node: FakeNode, name: str) -> int | None:
    """Return the status of a checkout at a node, or None if there is no answer."""
    try:
        return request_node(node, "PUT", f"/v1/checkouts/{name}", CHECKOUT_BODY)[0]
    except (OSError, http.client.HTTPException):
        return None


def take_somewhere(triad: FakeTriad, name: str) -> int:
    """Ask the nodes in turn until one grants the seat, and return the status."""

    def asked() -> int | None:
        return next(
            (status for node in triad.nodes if (status := put(node, name)) in {200, 201}), None
        )

    return wait_for(asked, "the seat is granted") or 0


def in_use(triad: FakeTriad) -> int:
    """Return the number of taken seats at the master. Waits for a failover to end."""

    def read_features():
        # The master may hand over just now.
        return (triad.wait_for_master(WAIT_TIMEOUT_S).inside("/v1/usage") or {}).get("features")

    return int(wait_for(read_features, "usage")[0]["in_use"])


def was_killed_at(triad: FakeTriad, node: FakeNode, place: str) -> bool:
    """Whether the last journal entry of the node is this failpoint."""
    return [
        entry.facts["place"]
        for entry in triad.journal.named("failpoint")
        if entry.node == node.role
    ] == [place]


@pytest.mark.parametrize(
    "place",
    [
        slow("before_persist"),
        slow("after_persist_before_replicate"),
        "after_replicate_before_reply",
    ],
)
def test_a_master_killed_during_a_grant_gives_the_client_one_seat(
    triad: FakeTriad, place: str
) -> None:
    """F, G2, G3, E4, E7: the client got no reply. It repeats the request, and gets one seat."""
    name = str(uuid.uuid4())
    triad.primary.fail_at(place)
    assert triad.primary.is_master  # nothing has happened yet
    assert put(triad.primary, name) is None
    triad.primary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(triad, triad.primary, place)
    status = take_somewhere(triad, name)
    assert status == (200 if place == "after_replicate_before_reply" else 201)
    assert in_use(triad) == 1
    triad.primary.restart()
    wait_for(lambda: triad.primary.is_master, "the primary is back (T5)")
    assert put(triad.primary, name) == 200
    assert in_use(triad) == 1


def test_a_follower_is_killed_between_writing_and_acknowledging(triad: FakeTriad) -> None:
    """The acknowledgement of the other follower is enough."""
    triad.tertiary.fail_at("after_persist_before_acknowledge")
    assert put(triad.primary, str(uuid.uuid4())) == 201
    triad.tertiary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(triad, triad.tertiary, "after_persist_before_acknowledge")
    assert in_use(triad) == 1


@pytest.mark.parametrize("place", [slow("before_barrier"), "mid_barrier", slow("before_serving")])
def test_a_new_master_is_killed_in_its_recovery_barrier(triad: FakeTriad, place: str) -> None:
    """F, E1, E3, G2: the seat survives a master that was elected and never served.

    The triad serves again when two nodes run.
    """
    name = str(uuid.uuid4())
    assert put(triad.primary, name) == 201
    triad.secondary.fail_at(place)
    triad.primary.kill()
    triad.secondary.wait_down(WAIT_TIMEOUT_S)
    assert was_killed_at(triad, triad.secondary, place)
    triad.primary.restart()
    assert take_somewhere(triad, name) == 200
    assert in_use(triad) == 1


@pytest.mark.slow
def test_a_voter_is_killed_before_it_sends_its_vote(triad: FakeTriad) -> None:
    """F, E1, E7: the vote is used up. After a restart the triad still elects a master."""
    name = str(uuid.uuid4())
    assert put(triad.primary, name) == 201
    triad.tertiary.fail_at("after_vote_before_answer")
    triad.primary.kill()
    triad.tertiary.wait_down(WAIT_TIMEOUT_S)
    assert not triad.secondary.is_master  # it has only its own vote
    triad.tertiary.restart()
    assert take_somewhere(triad, name) == 200
    assert in_use(triad) == 1


@pytest.mark.parametrize(
    "place, role",
    [("before_transfer", "primary"), slow("after_transfer_before_answer", "secondary")],
)
def test_a_node_is_killed_during_a_handover(place: str, role: str) -> None:
    """F, E6, G2: the master is stopped and hands over, and one of the two nodes is killed.

    The other one keeps the seat, and serves when there is a quorum.
    """
    name = str(uuid.uuid4())
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert put(triad.primary, name) == 201
        (serving,) = triad.journal.named("serving")
        wait_for(
            lambda: now_s() > serving.at_s + 3 * FAST_HEARTBEAT_S,
            "three heartbeats, after which both directions of each link are known to be whole",
        )
        triad.node(role).fail_at(place)
        triad.primary.stop()
        triad.node(role).wait_down(WAIT_TIMEOUT_S)
        assert was_killed_at(triad, triad.node(role), place)
        triad.node(role).restart()
        assert take_somewhere(triad, name) == 200
        assert in_use(triad) == 1


def test_heal_disarms_a_failpoint_and_a_restart_has_none(triad: FakeTriad) -> None:
    """A failpoint is used once."""
    triad.primary.fail_at("after_persist_before_replicate")
    triad.heal()
    assert put(triad.primary, str(uuid.uuid4())) == 201
    triad.tertiary.fail_at("before_persist")
    triad.tertiary.restart()
    assert triad.tertiary.faults == ()
    with pytest.raises(FakeTriadError, match="The tertiary is still running after 0 s"):
        triad.tertiary.wait_down(0)


def test_every_failpoint_is_tested() -> None:
    """Each failpoint must have a test in which it kills a node."""
    here = __file__
    with open(here, encoding="utf-8") as file:
        text = file.read()
    assert [place for place in PLACES if f'"{place}"' not in text] == []
