"""How far the seat tables of two nodes agree (E2).

A term has one master, which numbers its operations. So two tables with the same last operation are
equal, and what led to a table is described by its last operation of each term: its lineage.
"""

from __future__ import annotations

from palserver.model.seats import FRESH, Version

Lineage = tuple[Version, ...]
"""The last operation of each term that a table has, oldest first."""

TERMS_LIMIT = 20
"""Terms that a lineage goes back. A node that missed more of them receives the whole table."""


def position(lineage: Lineage) -> Version:
    """The last operation of a table; FRESH if no master has written to it."""
    return lineage[-1] if lineage else FRESH


def extended(lineage: Lineage, to: Version) -> Lineage:
    """The lineage after an operation that follows without a gap."""
    if position(lineage).term == to.term:
        return (*lineage[:-1], to)
    return (*lineage, to)[-TERMS_LIMIT:]


def agreement(one: Lineage, other: Lineage) -> Version:
    """The last operation up to which two tables were the same; FRESH if none is known."""
    ops = dict(one)
    common = [Version(term, min(op, ops[term])) for term, op in other if term in ops]
    return max(common, default=FRESH)
