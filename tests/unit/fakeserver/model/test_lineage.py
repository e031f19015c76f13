"""How far two tables agree (E2)."""

from __future__ import annotations

import pytest

from fakeserver.model.lineage import (
    MAX_TERMS,
    Lineage,
    extend_lineage,
    last_common_version,
    last_version,
)
from palserver.model.seats import INITIAL_VERSION, RecordVersion


def lineage(*operations: tuple[int, int]) -> Lineage:
    """Return a lineage of terms and operations."""
    return tuple(RecordVersion(*operation) for operation in operations)


@pytest.mark.parametrize(
    "one, other, common",
    [
        ((), (), (0, 0)),
        ([(1, 5)], (), (0, 0)),
        ([(1, 5)], [(1, 5)], (1, 5)),
        ([(1, 5)], [(1, 9)], (1, 5)),
        # The second master began with operation 7 of the first one, which then went on to 9.
        ([(1, 9)], [(1, 7), (2, 4)], (1, 7)),
        ([(1, 5)], [(1, 7), (2, 4)], (1, 5)),
        # The master of term 2 was never followed by anybody.
        ([(1, 7), (2, 1)], [(1, 8), (3, 6)], (1, 7)),
        ([(1, 7), (3, 2)], [(1, 7), (3, 6), (4, 1)], (3, 2)),
        ([(2, 1)], [(3, 1)], (0, 0)),
    ],
)
def test_tables_agree_up_to_the_last_operation_of_a_common_term(
    one: list[tuple[int, int]], other: list[tuple[int, int]], common: tuple[int, int]
) -> None:
    """E2: a term has one master, so its operations are the same everywhere."""
    assert last_common_version(lineage(*one), lineage(*other)) == common
    assert last_common_version(lineage(*other), lineage(*one)) == common


def test_a_lineage_has_the_last_operation_of_each_term() -> None:
    """E2: it stays short, however long a triad runs."""
    made: Lineage = ()
    assert last_version(made) == INITIAL_VERSION
    for term in range(1, MAX_TERMS + 6):
        for op in (1, 2):
            made = extend_lineage(made, RecordVersion(term, op))
    assert last_version(made) == (MAX_TERMS + 5, 2)
    assert made == tuple(RecordVersion(term, 2) for term in range(6, MAX_TERMS + 6))
