"""Which node serves, for every set of running nodes and cut links (T1 to T5, T7, T8).

The tests run in virtual time. After every event the driver checks that no two nodes would serve at
that instant (T7); the tests check which one serves in the end.
"""

from __future__ import annotations

import pytest

from palserver.model.requests import Checkout
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HOLDER,
    SimulatedFakeTriad,
)
from tests.support.truth_table import (
    LINKS,
    NETWORK_STATES,
    PRIMARY_FIRST,
    PRIMARY_LAST,
    Link,
    expected_master,
    format_case_id,
    subsets,
)

SETTLED_S = FAILOVER_S + 1.0
"""Within E + 1 s of a change, the expected node serves, or none (T1)."""

APART_S = FAILOVER_S + 0.3
"""Seconds between two starts: enough for two nodes that may vote to elect a master."""


def started(
    order: tuple[Role, ...], up: frozenset[Role], cut: frozenset[Link], *, primary_is_master: bool
) -> tuple[SimulatedFakeTriad, Role | None]:
    """Start the nodes of a new triad one after the other, with time for an election between them.

    Return the triad and the master from before the last start.
    """
    triad = SimulatedFakeTriad(primary_is_master=primary_is_master)
    for link in cut:
        triad.cut_link(*link)
    current_master = None
    for role in order:
        if role in up:
            current_master = triad.master()
            triad.start(role)
            triad.advance(APART_S)
    return triad, current_master


@pytest.mark.parametrize("primary_is_master", [True, False], ids=["primary_is_master", "plain"])
@pytest.mark.parametrize(
    "order", [PRIMARY_FIRST, PRIMARY_LAST], ids=["primary_first", "primary_last"]
)
@pytest.mark.parametrize("up, cut", NETWORK_STATES, ids=format_case_id)
def test_exactly_the_right_node_serves_after_a_start(
    up: frozenset[Role], cut: frozenset[Link], order: tuple[Role, ...], *, primary_is_master: bool
) -> None:
    """T1, T2, T4, T5, T7, T8, for nodes that start one by one."""
    triad, current_master = started(order, up, cut, primary_is_master=primary_is_master)
    triad.advance(SETTLED_S - APART_S)

    want = expected_master(
        up, cut, current_master=current_master, primary_is_master=primary_is_master
    )
    assert triad.serving_roles() == [want] * (want is not None)


@pytest.mark.parametrize("primary_is_master", [True, False], ids=["primary_is_master", "plain"])
@pytest.mark.parametrize("up, cut", NETWORK_STATES, ids=format_case_id)
def test_exactly_the_right_node_serves_when_all_start_at_once(
    up: frozenset[Role], cut: frozenset[Link], *, primary_is_master: bool
) -> None:
    """T3, and T8 where no node was master before: the primary and its partner."""
    triad = SimulatedFakeTriad(primary_is_master=primary_is_master)
    for link in cut:
        triad.cut_link(*link)
    triad.start(*(role for role in Role if role in up))
    triad.advance(SETTLED_S)

    want = expected_master(up, cut, current_master=None, primary_is_master=primary_is_master)
    assert triad.serving_roles() == [want] * (want is not None)


@pytest.mark.parametrize(
    "primary_is_master, order",
    [(True, PRIMARY_LAST), (False, PRIMARY_FIRST), (False, PRIMARY_LAST)],
    ids=["primary_is_master", "plain, primary sits", "plain, secondary sits"],
)
@pytest.mark.parametrize("up, cut", NETWORK_STATES, ids=format_case_id)
def test_exactly_the_right_node_serves_after_nodes_die_and_links_break(
    up: frozenset[Role], cut: frozenset[Link], order: tuple[Role, ...], *, primary_is_master: bool
) -> None:
    """T1, T4, T5, T7, T8: from a complete triad to any state in one step, and back."""
    triad, _ = started(order, frozenset(Role), frozenset(), primary_is_master=primary_is_master)
    before = triad.master()
    for role in frozenset(Role) - up:
        triad.crash(role)
    for link in cut:
        triad.cut_link(*link)
    triad.advance(SETTLED_S)
    want = expected_master(up, cut, current_master=before, primary_is_master=primary_is_master)
    assert triad.serving_roles() == [want] * (want is not None)

    triad.heal()
    triad.start(*(role for role in Role if role not in up))
    triad.advance(SETTLED_S)

    if want is None and not primary_is_master:
        # no master to keep, and no fresh start: either node may win
        assert len(triad.serving_roles()) == 1
    else:
        assert triad.serving_roles() == [
            expected_master(
                frozenset(Role),
                frozenset(),
                current_master=want,
                primary_is_master=primary_is_master,
            )
        ]


@pytest.mark.parametrize("cut", subsets(LINKS), ids=format_case_id)
def test_a_node_outside_the_quorum_answers_status_and_refuses_checkouts(
    cut: frozenset[Link],
) -> None:
    """T9: a node that can be reached need not serve."""
    triad, _ = started(PRIMARY_FIRST, frozenset(Role), frozenset(), primary_is_master=True)
    for link in cut:
        triad.cut_link(*link)
    triad.advance(SETTLED_S)

    for role in Role:
        status = triad.status(role)
        assert (status["state"] == "master") == (triad.master() is role)
        if triad.master() is not role:
            token = triad.send_request(
                role, Checkout(id=role.value, feature="RISK", version="0", count=1, holder=HOLDER)
            )
            assert triad.responses[token].status in {421, 503}
