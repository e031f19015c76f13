"""Check whether a history of one pool is linearizable.

This is Wing and Gong's search, with Lowe's cache of visited states.

A history lists each call's start time, finish time and result. It is linearizable if each call can
be assigned an instant between its start and finish, such that a sequential seat counter would have
returned the same results.

J. M. Wing, C. Gong: Testing and verifying concurrent objects (1993). G. Lowe: Testing for
linearizability (2017).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

NEVER = float("inf")
MAX_STATES = 200_000  # a few seconds of search; a short history needs a few hundred states

Holders = frozenset[str]


class OperationKind(Enum):
    """What a caller observed."""

    GRANT = "grant"
    DENIAL = "denial"
    CHECKIN = "check-in"


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One call for one lease.

    If ``finished_at`` is NEVER, no response was observed: the call may have taken effect at any
    later time, or not at all.
    """

    kind: OperationKind
    lease: str
    started_at: float
    finished_at: float = NEVER


class SearchLimitError(Exception):
    """The search reached its limit without a result."""


def is_linearizable(history: Sequence[Operation], seats: int) -> bool:
    """Return whether a sequential counter of ``seats`` seats could have produced the history.

    Searches the possible orders depth-first. Raises SearchLimitError if there are too many.
    """
    operations = sorted(history, key=lambda operation: operation.started_at)
    # Bit i of a mask stands for operations[i]. Unfinished operations need not be applied.
    required_mask = sum(
        1 << index for index, operation in enumerate(operations) if operation.finished_at < NEVER
    )
    visited: set[tuple[int, Holders]] = set()
    stack: list[tuple[int, Holders]] = [(0, frozenset())]
    while stack:
        applied_mask, holders = stack.pop()
        if applied_mask & required_mask == required_mask:
            return True
        for index in _next_candidates(operations, applied_mask):
            new_holders = _apply_operation(operations[index], holders, seats)
            state = None if new_holders is None else (applied_mask | 1 << index, new_holders)
            if state is not None and state not in visited:
                visited.add(state)
                stack.append(state)
        if len(visited) > MAX_STATES:
            raise SearchLimitError(f"{len(history)} operations, {MAX_STATES} orders tried")
    return False


def _next_candidates(operations: Sequence[Operation], applied_mask: int) -> Iterator[int]:
    """Return the indexes of the operations that could come next in a sequential order.

    These are the unapplied ones that started before any other unapplied one finished.
    """
    remaining = [index for index in range(len(operations)) if not applied_mask >> index & 1]
    earliest_finish = min(operations[index].finished_at for index in remaining)
    return (index for index in remaining if operations[index].started_at <= earliest_finish)


def _apply_operation(operation: Operation, holders: Holders, seats: int) -> Holders | None:
    """Return the pool's holders after an operation, or None if it is impossible in this state."""
    match operation.kind:
        case OperationKind.GRANT:
            return (
                holders | {operation.lease}
                if len(holders) < seats and operation.lease not in holders
                else None
            )
        case OperationKind.DENIAL:
            return holders if len(holders) >= seats else None
        case OperationKind.CHECKIN:
            return holders - {operation.lease} if operation.lease in holders else None
