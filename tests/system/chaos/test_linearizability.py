"""The linearizability check, on histories whose result is known."""

from __future__ import annotations

import random

import pytest

from tests.system.chaos import linearizability
from tests.system.chaos.linearizability import (
    NEVER,
    Operation,
    OperationKind,
    SearchLimitError,
    is_linearizable,
)


def taken(lease: str, started_at: float, finished_at: float = NEVER) -> Operation:
    """A checkout that got its seat."""
    return Operation(
        kind=OperationKind.GRANT, lease=lease, started_at=started_at, finished_at=finished_at
    )


def refused(started_at: float, finished_at: float) -> Operation:
    """A checkout that was denied because the pool was full."""
    return Operation(
        kind=OperationKind.DENIAL, lease="?", started_at=started_at, finished_at=finished_at
    )


def back(lease: str, started_at: float, finished_at: float = NEVER) -> Operation:
    """A return."""
    return Operation(
        kind=OperationKind.CHECKIN, lease=lease, started_at=started_at, finished_at=finished_at
    )


RIGHT = {
    "nothing happened": [],
    "one after another": [taken("a", 0, 1), back("a", 2, 3), taken("b", 4, 5)],
    "the second was refused": [taken("a", 0, 1), refused(2, 3)],
    "refused while the seat was being taken": [refused(0, 9), taken("a", 1, 8)],
    "granted while it was being returned": [taken("a", 0, 1), back("a", 2, 9), taken("b", 3, 8)],
    "refused while it was being returned": [taken("a", 0, 1), back("a", 2, 9), refused(3, 8)],
    "granted and refused in one return": [
        taken("a", 0, 1),
        back("a", 2, 9),
        taken("b", 3, 8),
        refused(3, 8),
    ],
    "a return without an answer took effect": [taken("a", 0, 1), back("a", 2), taken("b", 8, 9)],
    "a return without an answer took no effect": [taken("a", 0, 1), back("a", 2), refused(8, 9)],
    "a checkout without an answer took effect": [taken("a", 0), refused(8, 9)],
    "a checkout without an answer took effect late": [
        taken("a", 0),
        taken("b", 1, 2),
        back("b", 3, 4),
        refused(8, 9),
    ],
}
WRONG = {
    "two on one seat": [taken("a", 0, 1), taken("b", 2, 3)],
    "two on one seat at once": [taken("a", 0, 9), taken("b", 0, 9)],
    "refused by an empty pool": [refused(0, 1)],
    "refused after the return": [taken("a", 0, 1), back("a", 2, 3), refused(4, 5)],
    "returned by one who holds nothing": [back("a", 0, 1)],
    "one lease granted twice": [
        taken("a", 0, 1),
        back("a", 2, 3),
        refused(2.5, 3.5),
        refused(4, 5),
    ],
    "a silent checkout cannot be refused and granted": [
        taken("a", 0),
        refused(1, 2),
        taken("b", 3, 4),
    ],
    "a return in the future does not help": [taken("a", 0, 1), taken("b", 2, 3), back("a", 4, 5)],
}


@pytest.mark.parametrize("story", RIGHT)
def test_a_history_of_one_counter_is_linearizable(story: str) -> None:
    """G1, G3: a pool of one seat behaves as one counter."""
    assert is_linearizable(RIGHT[story], 1)


@pytest.mark.parametrize("story", WRONG)
def test_a_history_impossible_for_one_counter_is_not_linearizable(story: str) -> None:
    """G1, G3: an answer too many, or too early, is detected."""
    assert not is_linearizable(WRONG[story], 1)


@pytest.mark.parametrize("seed", range(20))
def test_calls_served_by_one_counter_are_linearizable(seed: int) -> None:
    """Each call spans the instant at which a counter of three seats served it.

    So a valid order exists by construction.
    """
    assert is_linearizable(_served(random.Random(seed), calls=60), 3)


@pytest.mark.parametrize("seed", range(20))
def test_one_grant_too_many_in_a_long_history_is_found(seed: int) -> None:
    """G1: a fourth seat of three is found anywhere in a history, however long the history is."""
    history = (
        [taken(f"x{number}", -5, -4) for number in range(3)]
        + [taken("x3", -3, -2)]
        + [back(f"x{number}", -1.9, -1) for number in range(4)]
    )
    assert not is_linearizable(history + _served(random.Random(seed), calls=60), 3)


def test_the_search_stops_at_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The search is bounded, and an undecided history does not count as correct."""
    monkeypatch.setattr(linearizability, "MAX_STATES", 10)
    with pytest.raises(SearchLimitError):
        is_linearizable([*(taken(f"a{number}", 0, 9) for number in range(8)), refused(0, 9)], 8)


def _served(rng: random.Random, *, calls: int) -> list[Operation]:
    """Return calls served by a counter of three seats, one per second.

    Callers wait up to two seconds before and after.
    """
    history: list[Operation] = []
    holders: list[str] = []
    for number in range(calls):
        started_at, finished_at = number - 2 * rng.random(), number + 2 * rng.random()
        if holders and rng.random() < 0.4:
            history.append(back(holders.pop(rng.randrange(len(holders))), started_at, finished_at))
        elif len(holders) < 3:
            holders.append(f"n{number}")
            history.append(taken(f"n{number}", started_at, finished_at))
        else:
            history.append(refused(started_at, finished_at))
    return history
