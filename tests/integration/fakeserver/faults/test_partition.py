"""``partition``: interrupted links between nodes."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import count_seats_in_use, request_checkout
from tests.support.probing import CHECKOUT_BODY, request_node, wait_for

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
def test_isolated_master_loses_quorum_and_secondary_takes_over(triad: FakeTriad) -> None:
    term = triad.primary.term
    triad.isolate("primary")
    assert request_checkout(triad.secondary, after_term=term)[0] == 201

    wait_for(lambda: triad.primary.state == "no_quorum", "the primary sees that it is alone")
    status, problem = request_node(
        triad.primary, "PUT", f"/v1/checkouts/{uuid.uuid4()}", CHECKOUT_BODY
    )
    assert status == 503
    assert problem["type"] == "urn:palclient:problem:no-quorum"

    triad.heal()
    wait_for(
        lambda: triad.primary.is_master and count_seats_in_use(triad) == 1,
        "the primary is master again and has the checkout",
    )


@pytest.mark.long(each_python=True)
def test_partition_between_primary_and_secondary_keeps_master(triad: FakeTriad) -> None:
    """The primary keeps a quorum with the tertiary, which tells the secondary who is master."""
    triad.partition("primary", "secondary")
    expected_messages = {"Lost connection to 127.0.0.1"}
    old_line_count = len(triad.primary.log_lines())
    wait_for(
        lambda: any(
            line.split(" ", 2)[2] in expected_messages
            for line in triad.primary.log_lines()[old_line_count:]
        ),
        "the primary logs the lost connection",
    )

    assert [node.is_master for node in triad.nodes] == [True, False, False]
    assert request_checkout(triad.primary)[0] == 201
    assert request_checkout(triad.secondary)[0] == 421  # Not the master.

    triad.mend("primary", "secondary")
    assert triad.primary.faults == triad.secondary.faults == ()


@pytest.mark.long(each_python=True)
def test_master_that_can_receive_but_not_send_is_replaced(triad: FakeTriad) -> None:
    triad.partition("primary", "secondary", one_way=True)
    triad.partition("primary", "tertiary", one_way=True)
    wait_for(lambda: triad.secondary.is_master, "the secondary takes over")
    assert not triad.primary.is_master
    triad.heal()
    wait_for(lambda: triad.primary.is_master, "the primary is back")
