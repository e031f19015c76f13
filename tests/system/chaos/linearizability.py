"""Check whether a history of one pool is linearizable.

Wing and Gong's search, with Lowe's cache of what was tried.

A history is what callers saw: who asked when, and which answer came when. It is linearizable when
each call can be given one instant between its two ends, so that a plain counter of seats, asked at
these instants one after another, would have given the same answers.

J. M. Wing, C. Gong: Testing and verifying concurrent objects (1993). G. Lowe: Testing for
linearizability (2017).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

NEVER = float("inf")
MAX_STATES = 200_000  # our choice: some seconds; a short history needs a few hundred

Holders = frozenset[str]


class OperationKind(Enum):
    """What a caller observed."""

    GRANT = "taken"
    DENIAL = "refused"
    CHECKIN = "given back"


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One call for one lease, between ``asked`` and ``answered``.

    NEVER means that the end was not observed: the call may have taken effect at any later time, or
    not at all.
    """

    kind: OperationKind
    lease: str
    started_at: float
    finished_at: float = NEVER


class SearchLimitError(Exception):
    """The search reached its limit without a result."""


def is_linearizable(history: Sequence[Operation], pool: int) -> bool:
    """Return whether a counter of ``pool`` free seats could have produced the history.

    Raises SearchLimitError.
    """
    operations = sorted(history, key=lambda operation: operation.started_at)
    seen_to_end = sum(
        1 << number for number, operation in enumerate(operations) if operation.finished_at < NEVER
    )
    tried: set[tuple[int, Holders]] = set()
    open_: list[tuple[int, Holders]] = [(0, frozenset())]
    while open_:
        done, holders = open_.pop()
        if done & seen_to_end == seen_to_end:
            return True
        for number in _next(operations, done):
            after = _after(operations[number], holders, pool)
            state = None if after is None else (done | 1 << number, after)
            if state is not None and state not in tried:
                tried.add(state)
                open_.append(state)
        if len(tried) > MAX_STATES:
            raise SearchLimitError(f"{len(history)} operations, {MAX_STATES} orders tried")
    return False


def _next(operations: Sequence[Operation], done: int) -> Iterator[int]:
    """Return the calls that may come next: those begun before any other remaining one ended."""
    left = [number for number in range(len(operations)) if not done >> number & 1]
    first_answer = min(operations[number].finished_at for number in left)
    return (number for number in left if operations[number].started_at <= first_answer)


def _after(operation: Operation, holders: Holders, pool: int) -> Holders | None:
    """Return the holders after a call; None when a counter would have answered otherwise."""
    match operation.kind:
        case OperationKind.GRANT:
            return (
                holders | {operation.lease}
                if len(holders) < pool and operation.lease not in holders
                else None
            )
        case OperationKind.DENIAL:
            return holders if len(holders) >= pool else None
        case OperationKind.CHECKIN:
            return holders - {operation.lease} if operation.lease in holders else None
