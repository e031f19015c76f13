"""Check the election truth table (T1 to T8) with real processes.

For each combination of running nodes and cut links, query every node for its state. The simulation
uses the same table. The triads run in parallel, since they mostly wait.
"""

from __future__ import annotations

import http.client
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

import pytest

from fakeserver import FakeNode, FakeTriad
from palserver.model.roles import Role
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S, request_node
from tests.support.truth_table import (
    NETWORK_STATES,
    PRIMARY_FIRST,
    PRIMARY_LAST,
    Link,
    expected_master,
    format_case_id,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

HEARTBEAT_S = 0.1
STABLE_PERIOD_S = 4 * HEARTBEAT_S + 1.0
"""How long the expected state must last: the failover time plus 1 s."""

POLL_INTERVAL_S = 0.01
STATUS_TIMEOUT_S = 1.0  # a node replies within 1 ms; one being killed never does
NO_CUT_LINKS = frozenset[Link]()

NetworkState = tuple[frozenset[Role], frozenset[Link]]
Scenario = Callable[..., None]
"""A function that brings a triad into a network state, and checks its master."""


MAX_ATTEMPTS = 3
"""Attempts per state.

A busy machine may stall a master for longer than the failover time. Another node then correctly
takes over, and stays master unless PRIMARY_IS_MASTER is set.
"""


class UnexpectedMasterError(AssertionError):
    """The master is not the one that the truth table predicts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingInterval:
    """An interval in which a node was seen serving in one term.

    It certainly served from ``since_s`` to ``until_s``, provided that ``since_s <= until_s``.
    """

    role: Role
    term: int
    since_s: float
    until_s: float


class SplitBrainDetector:
    """Poll all nodes of a triad and fail if two serve at the same time."""

    def __init__(self, triad: FakeTriad) -> None:
        self.triad = triad
        self._intervals: dict[tuple[Role, int], ServingInterval] = {}

    def serving_roles(self) -> list[Role]:
        """Return the roles that currently claim to be master. Fail on a split-brain."""
        return [role for role in Role if self._poll_is_master(role)]

    def _poll_is_master(self, role: Role) -> bool:
        """Return whether the node claims to be master, and fail if another was at the same time.

        Each claim extends the interval in which the node was certainly master: from receiving its
        first claim in this election term to sending the latest request. Intervals must not overlap.
        """
        requested_s = time.monotonic()
        try:
            status = request_node(
                self.triad.node(role.value), "GET", "/v1/status", timeout=STATUS_TIMEOUT_S
            )[1]
        except (OSError, ValueError, http.client.HTTPException):
            return False
        if status["state"] != "master":  # a node without a quorum must not report master either
            return False

        previous = self._intervals.setdefault(
            (role, status["term"]),
            ServingInterval(
                role=role, term=status["term"], since_s=time.monotonic(), until_s=requested_s
            ),
        )
        interval = replace(previous, until_s=requested_s)
        self._intervals[role, interval.term] = interval

        others = [other for other in self._intervals.values() if other.role is not role]
        overlapping = [
            other
            for other in others
            if interval.since_s <= other.until_s and other.since_s <= interval.until_s
        ]
        assert not overlapping, f"two masters at the same time: {interval} and {overlapping}"
        return True

    def wait_for_master(self, expected: Role | None, *, stable_s: float, case: str) -> None:
        """Wait until ``expected`` (None for no node) has been the only master for ``stable_s``."""
        deadline_s = time.monotonic() + WAIT_TIMEOUT_S
        correct_since_s: float | None = None
        while correct_since_s is None or time.monotonic() < correct_since_s + stable_s:
            masters = self.serving_roles()
            if masters != ([] if expected is None else [expected]):
                correct_since_s = None
                if time.monotonic() > deadline_s:
                    raise UnexpectedMasterError(
                        f"{case}: expected master {expected}, got {masters}.\n{self.triad.journal}"
                    )
            elif correct_since_s is None:
                correct_since_s = time.monotonic()
            time.sleep(POLL_INTERVAL_S)

    def check_grants(self, expected: Role | None, *, case: str) -> None:
        """Check that only ``expected`` grants a seat, or that no node does if it is None."""
        granting_roles = [
            role
            for role in Role
            if self.triad.node(role.value).is_running
            and grants_checkout(self.triad.node(role.value))
        ]
        if granting_roles != ([] if expected is None else [expected]):
            raise UnexpectedMasterError(
                f"{case}: expected a grant from {expected}, got {granting_roles}"
            )


def grants_checkout(node: FakeNode) -> bool:
    return request_node(node, "PUT", f"/v1/checkouts/{uuid.uuid4()}", CHECKOUT_BODY)[0] == 201


def start_in_order(
    observer: SplitBrainDetector,
    start_order: Sequence[Role],
    cut_links: frozenset[Link],
    *,
    primary_is_master: bool,
    case: str,
) -> Role | None:
    """Kill all nodes, cut the links, start the nodes in order, and return the master's role.

    After each start, wait for the master that the truth table predicts.
    """
    triad = observer.triad
    for node in triad.nodes:
        node.kill()
    triad.heal()
    for link in cut_links:
        triad.partition(*(role.value for role in link))
    expected: Role | None = None
    for count, role in enumerate(start_order, start=1):
        triad.node(role.value).restart()
        expected = expected_master(
            frozenset(start_order[:count]),
            frozenset(cut_links),
            current_master=expected,
            primary_is_master=primary_is_master,
        )
        observer.wait_for_master(expected, stable_s=0.0, case=case)
    return expected


def check_master_after_startup(
    observer: SplitBrainDetector,
    state: NetworkState,
    start_order: tuple[Role, ...],
    *,
    primary_is_master: bool,
) -> None:
    """Start nodes one by one with the links already cut, and check which becomes master."""
    running_roles, cut_links = state
    case = (
        f"{start_order[0].value} first, up {format_case_id(running_roles)},"
        f" cut {format_case_id(cut_links)}, PRIMARY_IS_MASTER"
        f" {primary_is_master}"
    )
    expected = start_in_order(
        observer,
        [role for role in start_order if role in running_roles],
        cut_links,
        primary_is_master=primary_is_master,
        case=case,
    )
    observer.wait_for_master(expected, stable_s=STABLE_PERIOD_S, case=case)
    observer.check_grants(expected, case=case)


def check_master_after_failures(
    observer: SplitBrainDetector,
    state: NetworkState,
    start_order: tuple[Role, ...],
    *,
    primary_is_master: bool,
) -> None:
    """Start a healthy triad, then kill nodes and cut links, and check which node is master."""
    running_roles, cut_links = state
    triad = observer.triad
    case = (
        f"healthy, {start_order[0].value} first, then up {format_case_id(running_roles)},"
        f" cut {format_case_id(cut_links)}, PRIMARY_IS_MASTER"
        f" {primary_is_master}"
    )
    master = start_in_order(
        observer, start_order, NO_CUT_LINKS, primary_is_master=primary_is_master, case=case
    )
    triad.wait_until_serving(WAIT_TIMEOUT_S)
    for role in frozenset(Role) - running_roles:
        triad.node(role.value).kill()
    for link in cut_links:
        triad.partition(*(role.value for role in link))
    expected = expected_master(
        running_roles, cut_links, current_master=master, primary_is_master=primary_is_master
    )
    observer.wait_for_master(expected, stable_s=STABLE_PERIOD_S, case=case)
    observer.check_grants(expected, case=case)


def check_all_network_states(
    scenario: Scenario,
    start_order: tuple[Role, ...],
    abort: threading.Event,
    *,
    primary_is_master: bool,
) -> None:
    """Run the scenario for each combination of running nodes and cut links, on one triad.

    Retry after an unexpected master, since a busy machine can cause a legitimate failover.
    """
    with FakeTriad(
        features={"X": 500}, primary_is_master=primary_is_master, heartbeat_s=HEARTBEAT_S
    ) as triad:
        observer = SplitBrainDetector(triad)
        for state in NETWORK_STATES:
            for attempts_left in reversed(range(MAX_ATTEMPTS)):
                if abort.is_set():
                    return
                try:
                    scenario(observer, state, start_order, primary_is_master=primary_is_master)
                    break
                except UnexpectedMasterError:
                    if not attempts_left:
                        raise


@pytest.mark.timeout(900)
@pytest.mark.parametrize("scenario", [check_master_after_startup, check_master_after_failures])
def test_only_expected_node_is_master_in_every_network_state(scenario: Scenario) -> None:
    """A network state is a set of running nodes and cut links.

    Four triads run in parallel: both start orders, with and without PRIMARY_IS_MASTER.
    """
    assert len(NETWORK_STATES) == 18

    abort = threading.Event()

    # The pool passes positional arguments.
    def run_triad(start_order: tuple[Role, ...], primary_is_master: bool) -> None:  # noqa: FBT001
        try:
            check_all_network_states(
                scenario, start_order, abort, primary_is_master=primary_is_master
            )
        except BaseException:
            abort.set()
            raise

    with ThreadPoolExecutor(4) as pool:
        futures = [
            pool.submit(run_triad, start_order, primary_is_master)
            for start_order in (PRIMARY_FIRST, PRIMARY_LAST)
            for primary_is_master in (True, False)
        ]
    for future in futures:
        future.result()
