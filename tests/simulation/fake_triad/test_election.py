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
    InMemoryTriad,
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
"""The expected node, if any, must serve within this time after a change (T1)."""

START_INTERVAL_S = FAILOVER_S + 0.3
"""Seconds between two starts: enough for two nodes that may vote to elect a master."""


def start_staggered(
    order: tuple[Role, ...],
    running: frozenset[Role],
    cut_links: frozenset[Link],
    *,
    primary_is_master: bool,
) -> tuple[InMemoryTriad, Role | None]:
    """Start the nodes of a new triad one after the other, with time for an election between them.

    Return the triad and the master from before the last start.
    """
    triad = InMemoryTriad(primary_is_master=primary_is_master)
    for link in cut_links:
        triad.cut_link(*link)
    current_master = None
    for role in order:
        if role in running:
            current_master = triad.master()
            triad.start(role)
            triad.advance(START_INTERVAL_S)
    return triad, current_master


@pytest.mark.parametrize("primary_is_master", [True, False], ids=["primary_is_master", "plain"])
@pytest.mark.parametrize(
    "order", [PRIMARY_FIRST, PRIMARY_LAST], ids=["primary_first", "primary_last"]
)
@pytest.mark.parametrize("running, cut_links", NETWORK_STATES, ids=format_case_id)
def test_expected_master_is_elected_after_staggered_start(
    running: frozenset[Role],
    cut_links: frozenset[Link],
    order: tuple[Role, ...],
    *,
    primary_is_master: bool,
) -> None:
    """Nodes start one by one, for every combination of running nodes and cut links.

    Only the node that the reference model predicts may serve, and none without a quorum.
    """
    triad, current_master = start_staggered(
        order, running, cut_links, primary_is_master=primary_is_master
    )
    triad.advance(SETTLED_S - START_INTERVAL_S)

    expected = expected_master(
        running, cut_links, current_master=current_master, primary_is_master=primary_is_master
    )
    assert triad.serving_roles() == ([] if expected is None else [expected])


@pytest.mark.parametrize("primary_is_master", [True, False], ids=["primary_is_master", "plain"])
@pytest.mark.parametrize("running, cut_links", NETWORK_STATES, ids=format_case_id)
def test_expected_master_is_elected_after_simultaneous_start(
    running: frozenset[Role], cut_links: frozenset[Link], *, primary_is_master: bool
) -> None:
    """With no previous master, the primary wins if it can reach another node."""
    triad = InMemoryTriad(primary_is_master=primary_is_master)
    for link in cut_links:
        triad.cut_link(*link)
    triad.start(*(role for role in Role if role in running))
    triad.advance(SETTLED_S)

    expected = expected_master(
        running, cut_links, current_master=None, primary_is_master=primary_is_master
    )
    assert triad.serving_roles() == ([] if expected is None else [expected])


@pytest.mark.parametrize(
    "primary_is_master, order",
    [(True, PRIMARY_LAST), (False, PRIMARY_FIRST), (False, PRIMARY_LAST)],
    ids=["primary_is_master", "plain, primary is master", "plain, secondary is master"],
)
@pytest.mark.parametrize("running, cut_links", NETWORK_STATES, ids=format_case_id)
def test_expected_master_serves_after_faults_and_after_recovery(
    running: frozenset[Role],
    cut_links: frozenset[Link],
    order: tuple[Role, ...],
    *,
    primary_is_master: bool,
) -> None:
    """A healthy triad loses any combination of nodes and links, and then regains them."""
    triad, _ = start_staggered(
        order, frozenset(Role), frozenset(), primary_is_master=primary_is_master
    )
    previous_master = triad.master()
    for role in frozenset(Role) - running:
        triad.crash(role)
    for link in cut_links:
        triad.cut_link(*link)
    triad.advance(SETTLED_S)
    expected = expected_master(
        running, cut_links, current_master=previous_master, primary_is_master=primary_is_master
    )
    assert triad.serving_roles() == ([] if expected is None else [expected])

    triad.heal()
    triad.start(*(role for role in Role if role not in running))
    triad.advance(SETTLED_S)

    if expected is None and not primary_is_master:
        # There is no master to keep, and this is not a fresh start, so either node may win.
        assert len(triad.serving_roles()) == 1
    else:
        assert triad.serving_roles() == [
            expected_master(
                frozenset(Role),
                frozenset(),
                current_master=expected,
                primary_is_master=primary_is_master,
            )
        ]


@pytest.mark.parametrize("cut_links", subsets(LINKS), ids=format_case_id)
def test_non_master_reports_status_but_refuses_checkouts(
    cut_links: frozenset[Link],
) -> None:
    triad, _ = start_staggered(PRIMARY_FIRST, frozenset(Role), frozenset(), primary_is_master=True)
    for link in cut_links:
        triad.cut_link(*link)
    triad.advance(SETTLED_S)

    for role in Role:
        status = triad.status(role)
        assert (status["state"] == "master") == (triad.master() is role)
        if triad.master() is not role:
            token = triad.send_request(
                role, Checkout(id=role.value, feature="RISK", version="0", count=1, holder=HOLDER)
            )
            # 421 redirects to the master, and 503 means that there is none.
            assert triad.responses[token].status in {421, 503}
