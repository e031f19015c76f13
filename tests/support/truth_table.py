"""The expected master for each combination of running nodes and working links."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations
from typing import TypeVar

from palserver.model.roles import Role
from tests.support.simulated.fake_triad import (
    PRIMARY,
    SECONDARY,
    TERTIARY,
)

T = TypeVar("T")
Link = frozenset[Role]
LINKS = tuple(frozenset(pair) for pair in combinations(Role, 2))

PRIMARY_FIRST = (PRIMARY, SECONDARY, TERTIARY)
PRIMARY_LAST = (SECONDARY, TERTIARY, PRIMARY)


def subsets(items: Iterable[T]) -> list[frozenset[T]]:
    """Return every subset."""
    items = tuple(items)
    return [
        frozenset(subset) for size in range(len(items) + 1) for subset in combinations(items, size)
    ]


NETWORK_STATES = [
    (running, cut_links)
    for running in subsets(Role)
    for cut_links in subsets(link for link in LINKS if link <= running)
]
"""Every set of running nodes with every set of cut links between them.

A link to a stopped node is not varied.
"""


def format_case_id(case: object) -> str:
    """Return a pytest ID: ``p`` for the primary, ``p-s`` for two roles, ``p-s+s-t`` for links."""
    if isinstance(case, frozenset):
        names = sorted(format_case_id(entry) for entry in case)
        return (
            "-".join(names)
            if names and all(isinstance(entry, Role) for entry in case)
            else "+".join(names) or "none"
        )
    return case.value[0] if isinstance(case, Role) else str(case)


def expected_master(
    running: frozenset[Role],
    cut_links: frozenset[Link],
    *,
    current_master: Role | None,
    primary_is_master: bool,
) -> Role | None:
    """Return the role that must be master, given the running nodes and the links that are cut.

    A master needs a working link to another node, and is never the tertiary. The current master
    keeps its role, unless ``primary_is_master`` makes the secondary hand over to the primary.
    """
    working_links = [link for link in LINKS if link <= running and link not in cut_links]
    if not working_links:
        return None  # no quorum
    candidates = [
        role for role in (PRIMARY, SECONDARY) if any(role in link for link in working_links)
    ]
    if frozenset({PRIMARY, SECONDARY}) in working_links:
        return PRIMARY if primary_is_master or current_master is not SECONDARY else SECONDARY
    return current_master if current_master in candidates else candidates[0]
