"""``partition``: interrupted links between nodes."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import in_use, take
from tests.support.probing import CHECKOUT_BODY, request_node, wait_for

pytestmark = pytest.mark.real


def test_an_isolated_node_refuses_and_the_others_serve(triad: FakeTriad) -> None:
    """F, isolate; T1, T4, T7, T9: clients still reach the node, and get no seat there."""
    term = triad.primary.term
    triad.isolate("primary")
    assert take(triad.secondary, after=term)[0] == 201
    wait_for(lambda: triad.primary.state == "no_quorum", "the primary sees that it is alone")
    status, problem = request_node(
        triad.primary, "PUT", f"/v1/checkouts/{uuid.uuid4()}", CHECKOUT_BODY
    )
    assert status == 503
    assert problem["type"] == "urn:palclient:problem:no-quorum"
    triad.heal()
    wait_for(
        lambda: triad.primary.is_master and in_use(triad) == 1, "the primary is back with the table"
    )


def test_a_partition_between_the_two_candidates_keeps_the_master(triad: FakeTriad) -> None:
    """F, partition; T8: the master keeps a quorum. The tertiary tells the other node about it."""
    triad.partition("primary", "secondary")
    lost = {"Lost connection to 127.0.0.1"}
    before = len(triad.primary.log_lines())
    wait_for(
        lambda: any(line.split(" ", 2)[2] in lost for line in triad.primary.log_lines()[before:]),
        "the primary misses the secondary",
    )
    assert [node.is_master for node in triad.nodes] == [True, False, False]
    assert take(triad.primary)[0] == 201
    assert take(triad.secondary)[0] == 421
    triad.mend("primary", "secondary")
    assert triad.primary.faults == triad.secondary.faults == ()


def test_a_master_whose_messages_are_lost_is_replaced(triad: FakeTriad) -> None:
    """F, partition one way; T7, E5: the primary still hears the others, but is replaced."""
    triad.partition("primary", "secondary", one_way=True)
    triad.partition("primary", "tertiary", one_way=True)
    wait_for(lambda: triad.secondary.is_master, "the secondary takes over")
    assert not triad.primary.is_master
    triad.heal()
    wait_for(lambda: triad.primary.is_master, "the primary is back")
