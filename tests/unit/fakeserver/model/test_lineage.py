"""Lineages, which show where two seat tables diverge (E2)."""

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


def make_lineage(*operations: tuple[int, int]) -> Lineage:
    """Convert (term, operation number) pairs to record versions."""
    return tuple(RecordVersion(*operation) for operation in operations)


@pytest.mark.parametrize(
    "first, second, expected",
    [
        ((), (), (0, 0)),
        ([(1, 5)], (), (0, 0)),
        ([(1, 5)], [(1, 5)], (1, 5)),
        ([(1, 5)], [(1, 9)], (1, 5)),
        # The second master took over at operation 7, while the first continued to 9.
        ([(1, 9)], [(1, 7), (2, 4)], (1, 7)),
        ([(1, 5)], [(1, 7), (2, 4)], (1, 5)),
        # Term 2 was never replicated.
        ([(1, 7), (2, 1)], [(1, 8), (3, 6)], (1, 7)),
        ([(1, 7), (3, 2)], [(1, 7), (3, 6), (4, 1)], (3, 2)),
        ([(2, 1)], [(3, 1)], (0, 0)),
    ],
)
def test_last_common_version_is_latest_shared_operation(
    first: list[tuple[int, int]], second: list[tuple[int, int]], expected: tuple[int, int]
) -> None:
    """A lineage lists the last (term, operation) of each term in a node's log."""
    assert last_common_version(make_lineage(*first), make_lineage(*second)) == expected
    assert last_common_version(make_lineage(*second), make_lineage(*first)) == expected


def test_lineage_keeps_last_operation_of_most_recent_terms() -> None:
    history: Lineage = ()
    assert last_version(history) == INITIAL_VERSION
    for term in range(1, MAX_TERMS + 6):
        for op in (1, 2):
            history = extend_lineage(history, RecordVersion(term, op))
    assert last_version(history) == (MAX_TERMS + 5, 2)
    # The five oldest terms have been dropped.
    assert history == tuple(RecordVersion(term, 2) for term in range(6, MAX_TERMS + 6))
