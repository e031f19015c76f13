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


def grant(lease: str, started_at: float, finished_at: float = NEVER) -> Operation:
    """Return a successful checkout, or one without a response if ``finished_at`` is omitted."""
    return Operation(
        kind=OperationKind.GRANT, lease=lease, started_at=started_at, finished_at=finished_at
    )


def denial(started_at: float, finished_at: float) -> Operation:
    """A checkout that was denied because the pool was full."""
    return Operation(
        kind=OperationKind.DENIAL, lease="?", started_at=started_at, finished_at=finished_at
    )


def checkin(lease: str, started_at: float, finished_at: float = NEVER) -> Operation:
    """Return a check-in, which got no response if ``finished_at`` is omitted."""
    return Operation(
        kind=OperationKind.CHECKIN, lease=lease, started_at=started_at, finished_at=finished_at
    )


VALID_HISTORIES = {
    "nothing happened": [],
    "one after another": [grant("a", 0, 1), checkin("a", 2, 3), grant("b", 4, 5)],
    "the second was denied": [grant("a", 0, 1), denial(2, 3)],
    "denied while the seat was being taken": [denial(0, 9), grant("a", 1, 8)],
    "granted while it was being returned": [grant("a", 0, 1), checkin("a", 2, 9), grant("b", 3, 8)],
    "denied while it was being returned": [grant("a", 0, 1), checkin("a", 2, 9), denial(3, 8)],
    "granted and denied in one return": [
        grant("a", 0, 1),
        checkin("a", 2, 9),
        grant("b", 3, 8),
        denial(3, 8),
    ],
    "a return without a response took effect": [
        grant("a", 0, 1),
        checkin("a", 2),
        grant("b", 8, 9),
    ],
    "a return without a response took no effect": [grant("a", 0, 1), checkin("a", 2), denial(8, 9)],
    "a checkout without a response took effect": [grant("a", 0), denial(8, 9)],
    "a checkout without a response took effect late": [
        grant("a", 0),
        grant("b", 1, 2),
        checkin("b", 3, 4),
        denial(8, 9),
    ],
}
INVALID_HISTORIES = {
    "two on one seat": [grant("a", 0, 1), grant("b", 2, 3)],
    "two on one seat at once": [grant("a", 0, 9), grant("b", 0, 9)],
    "denied by an empty pool": [denial(0, 1)],
    "denied after the return": [grant("a", 0, 1), checkin("a", 2, 3), denial(4, 5)],
    "returned by one who holds nothing": [checkin("a", 0, 1)],
    "denied during and after the return": [
        grant("a", 0, 1),
        checkin("a", 2, 3),
        denial(2.5, 3.5),
        denial(4, 5),
    ],
    "a silent checkout cannot be denied and granted": [
        grant("a", 0),
        denial(1, 2),
        grant("b", 3, 4),
    ],
    "a return in the future does not help": [
        grant("a", 0, 1),
        grant("b", 2, 3),
        checkin("a", 4, 5),
    ],
}


@pytest.mark.parametrize("scenario", VALID_HISTORIES)
def test_valid_history_is_linearizable(scenario: str) -> None:
    assert is_linearizable(VALID_HISTORIES[scenario], seats=1)


@pytest.mark.parametrize("scenario", INVALID_HISTORIES)
def test_invalid_history_is_not_linearizable(scenario: str) -> None:
    assert not is_linearizable(INVALID_HISTORIES[scenario], seats=1)


@pytest.mark.parametrize("seed", range(20))
def test_random_history_of_correct_pool_is_linearizable(seed: int) -> None:
    """The history is generated from a sequential counter, so a valid order must exist."""
    assert is_linearizable(random_valid_history(random.Random(seed), calls=60), seats=3)


@pytest.mark.parametrize("seed", range(20))
def test_extra_grant_in_long_history_is_detected(seed: int) -> None:
    """Four leases overlap in a pool of three seats, followed by 60 valid calls."""
    history = (
        [grant(f"x{number}", started_at=-5, finished_at=-4) for number in range(3)]
        + [grant("x3", started_at=-3, finished_at=-2)]
        + [checkin(f"x{number}", started_at=-1.9, finished_at=-1) for number in range(4)]
    )
    assert not is_linearizable(
        history + random_valid_history(random.Random(seed), calls=60), seats=3
    )


def test_search_raises_at_state_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The search is bounded, and an undecided history does not count as correct."""
    monkeypatch.setattr(linearizability, "MAX_STATES", 10)
    # Nine concurrent operations have far more than ten possible states.
    with pytest.raises(SearchLimitError):
        is_linearizable(
            [
                *(grant(f"a{number}", started_at=0, finished_at=9) for number in range(8)),
                denial(0, 9),
            ],
            seats=8,
        )


def random_valid_history(rng: random.Random, *, calls: int) -> list[Operation]:
    """Return overlapping calls that a correct pool of three seats served, one per second.

    Each call starts up to two seconds before it is served, and finishes up to two seconds after.
    """
    history: list[Operation] = []
    holders: list[str] = []
    for number in range(calls):
        started_at = number - 2 * rng.random()
        finished_at = number + 2 * rng.random()
        if holders and rng.random() < 0.4:
            history.append(
                checkin(holders.pop(rng.randrange(len(holders))), started_at, finished_at)
            )
        elif len(holders) < 3:
            holders.append(f"n{number}")
            history.append(grant(f"n{number}", started_at, finished_at))
        else:
            history.append(denial(started_at, finished_at))
    return history
