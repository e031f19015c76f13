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


def subsets(things: Iterable[T]) -> list[frozenset[T]]:
    """Return every subset."""
    things = tuple(things)
    return [
        frozenset(chosen)
        for size in range(len(things) + 1)
        for chosen in combinations(things, size)
    ]


STATES = [
    (up, cut) for up in subsets(Role) for cut in subsets(link for link in LINKS if link <= up)
]
"""Every set of running nodes with every set of cut links between them.

A link to a stopped node is not varied.
"""


def name(case: object) -> str:
    """Return a readable id for a case."""
    if isinstance(case, frozenset):
        names = sorted(name(entry) for entry in case)
        return (
            "-".join(names)
            if names and all(isinstance(entry, Role) for entry in case)
            else "+".join(names) or "none"
        )
    return case.value[0] if isinstance(case, Role) else str(case)


def expected(
    up: frozenset[Role], cut: frozenset[Link], *, sitting: Role | None, primary_is_master: bool
) -> Role | None:
    """Return the master that the rules demand, whatever way the nodes take to elect it."""
    whole = [link for link in LINKS if link <= up and link not in cut]
    if not whole:
        return None  # T1: no two nodes can reach each other
    able = [role for role in (PRIMARY, SECONDARY) if any(role in link for link in whole)]
    if frozenset({PRIMARY, SECONDARY}) in whole:
        return PRIMARY if primary_is_master or sitting is not SECONDARY else SECONDARY  # T5
    return sitting if sitting in able else able[0]  # T4, T8
