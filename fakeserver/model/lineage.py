"""Lineages, which show where two seat tables diverge, like Kafka's leader epochs (E2).

Each term has one master, which numbers its operations, so two tables with the same last operation
are identical. A table's history is therefore fully described by its last operation of each term.
"""

from __future__ import annotations

from palserver.model.seats import INITIAL_VERSION, RecordVersion

Lineage = tuple[RecordVersion, ...]
"""A table's last operation of each term, oldest first."""

MAX_TERMS = 20
"""The number of terms in a lineage. A node that is further behind fetches the whole table."""


def last_version(lineage: Lineage) -> RecordVersion:
    """Return a table's last operation, or INITIAL_VERSION if it has none."""
    return lineage[-1] if lineage else INITIAL_VERSION


def extend_lineage(lineage: Lineage, version: RecordVersion) -> Lineage:
    """Return the lineage after appending consecutive operations up to ``version``."""
    if last_version(lineage).term == version.term:
        return (*lineage[:-1], version)
    return (*lineage, version)[-MAX_TERMS:]


def last_common_version(first: Lineage, second: Lineage) -> RecordVersion:
    """Return the last operation that two tables share, or INITIAL_VERSION if none is known."""
    last_op_by_term = dict(first)
    common = [
        RecordVersion(term, min(op, last_op_by_term[term]))
        for term, op in second
        if term in last_op_by_term
    ]
    return max(common, default=INITIAL_VERSION)
