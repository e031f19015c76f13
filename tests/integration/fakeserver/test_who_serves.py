"""Check the truth table with real processes (T1 to T8).

For every set of running nodes and every set of cut links, ask each node over HTTP who serves.

The expected results are in the simulation's table. The triads run in parallel, since the tests
mostly wait.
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
HOLDS_S = 4 * HEARTBEAT_S + 1.0
"""Time to reach the expected state after a change: E + 1 s (T1).

A correct state must then last as long without a further change.
"""

POLL_S = 0.01
ANSWER_LIMIT_S = 1.0  # a node replies within 1 ms; one being killed never does
WHOLE = frozenset[Link]()

State = tuple[frozenset[Role], frozenset[Link]]
Way = Callable[..., None]
"""A way to reach a state."""


TRIES = 3
"""Attempts per state.

A busy machine may delay a master for longer than E. Another node then takes over, correctly, and
keeps the mastership without PRIMARY_IS_MASTER.
"""


class OtherServes(AssertionError):
    """Raised if another node than the expected one serves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingInterval:
    """An interval in which a node was seen serving in one term.

    It certainly served from ``since_s`` to ``until_s``, provided that ``since_s <= until_s``.
    """

    role: Role
    term: int
    since_s: float
    until_s: float


class TriadObserver:
    """Poll all nodes of a triad and fail if two serve at the same time."""

    def __init__(self, triad: FakeTriad) -> None:
        self.triad = triad
        self._intervals: dict[tuple[Role, int], ServingInterval] = {}

    def serving_roles(self) -> list[Role]:
        """Return the nodes that report to be master.

        A node whose answers before and after another's say so served at that instant, too: then
        there were two (T7).
        """
        return [role for role in Role if self._is_seen_serving(role)]

    def _is_seen_serving(self, role: Role) -> bool:
        asked_s = time.monotonic()
        try:
            status = request_node(
                self.triad.node(role.value), "GET", "/v1/status", timeout=ANSWER_LIMIT_S
            )[1]
        except (OSError, ValueError, http.client.HTTPException):
            return False
        if status["state"] != "master":  # a node without a quorum must not report master either
            return False
        found = self._intervals.setdefault(
            (role, status["term"]),
            ServingInterval(
                role=role, term=status["term"], since_s=time.monotonic(), until_s=asked_s
            ),
        )
        self._intervals[role, found.term] = mine = replace(found, until_s=asked_s)
        others = [each for each in self._intervals.values() if each.role is not role]
        both = [
            each for each in others if mine.since_s <= each.until_s and each.since_s <= mine.until_s
        ]
        assert not both, f"two serve at once: {mine} and {both}"
        return True

    def wait_for(self, want: Role | None, *, for_s: float, case: str) -> None:
        """Wait until only ``want`` serves (None: no node), and has for ``for_s`` seconds."""
        deadline_s = time.monotonic() + WAIT_TIMEOUT_S
        right_since_s: float | None = None
        while right_since_s is None or time.monotonic() < right_since_s + for_s:
            seen = self.serving_roles()
            if seen != [want] * (want is not None):
                right_since_s = None
                if time.monotonic() > deadline_s:
                    raise OtherServes(
                        f"{case}: {want} was to serve, and {seen} did.\n{self.triad.journal}"
                    )
            elif right_since_s is None:
                right_since_s = time.monotonic()
            time.sleep(POLL_S)

    def check_grants(self, want: Role | None, *, case: str) -> None:
        """Check that this node grants a seat and no other does."""
        granting = [
            role
            for role in Role
            if self.triad.node(role.value).is_running and _grants(self.triad.node(role.value))
        ]
        if granting != [want] * (want is not None):
            raise OtherServes(f"{case}: {want} was to grant, and {granting} did")


def _grants(node: FakeNode) -> bool:
    return request_node(node, "PUT", f"/v1/checkouts/{uuid.uuid4()}", CHECKOUT_BODY)[0] == 201


def start_in_order(
    observer: TriadObserver,
    order: Sequence[Role],
    cut: frozenset[Link],
    *,
    primary_is_master: bool,
    case: str,
) -> Role | None:
    """Kill all nodes, cut these links, start the nodes in this order and return who serves.

    Each node starts once the triad has reached the expected state.
    """
    triad = observer.triad
    for node in triad.nodes:
        node.kill()
    triad.heal()
    for link in cut:
        triad.partition(*(role.value for role in link))
    want: Role | None = None
    for count, role in enumerate(order, start=1):
        triad.node(role.value).restart()
        want = expected_master(
            frozenset(order[:count]),
            frozenset(cut),
            current_master=want,
            primary_is_master=primary_is_master,
        )
        observer.wait_for(want, for_s=0.0, case=case)
    return want


def start_one_by_one(
    observer: TriadObserver, state: State, order: tuple[Role, ...], *, primary_is_master: bool
) -> None:
    """Reach a state by starting the nodes one by one with the links cut from the beginning."""
    up, cut = state
    case = (
        f"{order[0].value} first, up {format_case_id(up)},"
        f" cut {format_case_id(cut)}, PRIMARY_IS_MASTER"
        f" {primary_is_master}"
    )
    want = start_in_order(
        observer,
        [role for role in order if role in up],
        cut,
        primary_is_master=primary_is_master,
        case=case,
    )
    observer.wait_for(want, for_s=HOLDS_S, case=case)
    observer.check_grants(want, case=case)


def break_whole_triad(
    observer: TriadObserver, state: State, order: tuple[Role, ...], *, primary_is_master: bool
) -> None:
    """Reach a state from a complete triad: kill nodes and cut links at once."""
    up, cut = state
    triad = observer.triad
    case = (
        f"whole, {order[0].value} first, then up {format_case_id(up)},"
        f" cut {format_case_id(cut)}, PRIMARY_IS_MASTER"
        f" {primary_is_master}"
    )
    master = start_in_order(observer, order, WHOLE, primary_is_master=primary_is_master, case=case)
    triad.wait_until_serving(WAIT_TIMEOUT_S)
    for role in frozenset(Role) - up:
        triad.node(role.value).kill()
    for link in cut:
        triad.partition(*(role.value for role in link))
    want = expected_master(up, cut, current_master=master, primary_is_master=primary_is_master)
    observer.wait_for(want, for_s=HOLDS_S, case=case)
    observer.check_grants(want, case=case)


def go_through_all(
    way: Way, order: tuple[Role, ...], give_up: threading.Event, *, primary_is_master: bool
) -> None:
    """Test all states of the table with one triad."""
    with FakeTriad(
        features={"X": 500}, primary_is_master=primary_is_master, heartbeat_s=HEARTBEAT_S
    ) as triad:
        observer = TriadObserver(triad)
        for state in NETWORK_STATES:
            for left in reversed(range(TRIES)):
                if give_up.is_set():
                    return
                try:
                    way(observer, state, order, primary_is_master=primary_is_master)
                    break
                except OtherServes:
                    if not left:
                        raise


@pytest.mark.timeout(900)
@pytest.mark.parametrize("way", [start_one_by_one, break_whole_triad])
def test_only_the_expected_node_serves_in_each_state(way: Way) -> None:
    """T1, T2, T4, T5, T7, T8: both start orders, with and without PRIMARY_IS_MASTER.

    At no instant do two nodes serve.
    """
    assert len(NETWORK_STATES) == 18
    give_up = threading.Event()

    # The pool passes positional arguments.
    def run_triad(order: tuple[Role, ...], primary_is_master: bool) -> None:  # noqa: FBT001
        try:
            go_through_all(way, order, give_up, primary_is_master=primary_is_master)
        except BaseException:
            give_up.set()
            raise

    with ThreadPoolExecutor(4) as pool:
        done = [
            pool.submit(run_triad, order, primary_is_master)
            for order in (PRIMARY_FIRST, PRIMARY_LAST)
            for primary_is_master in (True, False)
        ]
    for each in done:
        each.result()
