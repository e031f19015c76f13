"""How far the seat tables of two nodes agree (E2).

A term has one master, which numbers its operations. So two tables with the same last operation are
equal, and what led to a table is described by its last operation of each term: its lineage.
"""

from __future__ import annotations

from palserver.model.seats import INITIAL_VERSION, RecordVersion

Lineage = tuple[RecordVersion, ...]
"""The last operation of each term that a table has, oldest first."""

MAX_TERMS = 20
"""Terms that a lineage goes back. A node that missed more of them receives the whole table."""


def last_version(lineage: Lineage) -> RecordVersion:
    """The last operation of a table; FRESH if no master has written to it."""
    return lineage[-1] if lineage else INITIAL_VERSION


def extend_lineage(lineage: Lineage, to: RecordVersion) -> Lineage:
    """The lineage after an operation that follows without a gap."""
    if last_version(lineage).term == to.term:
        return (*lineage[:-1], to)
    return (*lineage, to)[-MAX_TERMS:]


def last_common_version(one: Lineage, other: Lineage) -> RecordVersion:
    """The last operation up to which two tables were the same; FRESH if none is known."""
    ops = dict(one)
    common = [RecordVersion(term, min(op, ops[term])) for term, op in other if term in ops]
    return max(common, default=INITIAL_VERSION)
