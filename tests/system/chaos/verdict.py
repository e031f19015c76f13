"""Check the guarantees on the clients' histories of an episode."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from tests.system.chaos.habits import FEATURES, PAIR
from tests.system.chaos.history import Turn, operations
from tests.system.chaos.linear import NEVER, TooLong, is_linearizable

LATE_S = 1.0  # our choice: the time that a process may wait for a processor core

CHECKERS = {
    "over-issued": "clients held more seats at one instant than the pool has (G1)",
    "twice": "one seq for two leases, or a later grant with a lower one (G3)",
    "two masters": "two servers were master at the same time (T7)",
    "forgotten": "a later master does not know an acknowledged grant (G2)",
    "no counter": "the answers of a pool are not those of one counter",
    "error": "an error to a caller whose timeout allows for the election",
    "lost": "a running client lost a seat",
    "overtime": "a checkout took longer than timeout and wait",
    "orphaned": "a seat is still taken a lease time after all clients returned theirs or ended",
    "stuck": "the triad or a client did not recover in time",
    "child": "a forked child used its parent's leases, or failed",
    "grows": "descriptors, threads or memory of a process grow",
}


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated guarantee, and the evidence."""

    checker: str
    detail: str


def verdicts(turns: Sequence[Turn]) -> Iterator[Violation]:
    """Return all violations in one episode's history."""
    for feature, pool in FEATURES.items():
        held = most_held(turn for turn in turns if turn.feature == feature)
        if held > pool:
            yield Violation("over-issued", f"{held} of {pool} seats of {feature} were held at once")
    yield from _fencing(turns)
    yield from _single(turns)
    yield from _counting(turns)


def _counting(turns: Sequence[Turn]) -> Iterator[Violation]:
    """Check that the pool without a queue behaves as one counter."""
    history = [
        operation
        for number, turn in enumerate(turns)
        if turn.feature == PAIR.feature
        for operation in operations(turn, f"turn {number}")
    ]
    try:
        verdict = (
            ""
            if is_linearizable(history, FEATURES[PAIR.feature])
            else f"no order explains the {len(history)} operations at {PAIR.feature}"
        )
    except TooLong as error:
        verdict = f"undecided: {error}"
    if verdict:
        yield Violation("no counter", verdict)


def most_held(turns: Iterable[Turn]) -> int:
    """Return the largest number of seats that clients held at one instant."""
    steps = [
        (at, change)
        for turn in turns
        for start, stop in turn.beliefs()
        if start < stop
        for at, change in ((start, turn.count), (stop, -turn.count))
    ]
    most = held = 0
    for _, change in sorted(steps):  # at the same instant, ends come before starts
        held += change
        most = max(most, held)
    return most


def _fencing(turns: Sequence[Turn]) -> Iterator[Violation]:
    """Check that each seq belongs to one lease, and that later checkouts get higher ones."""
    granted = sorted(
        (turn for turn in turns if turn.granted_at < NEVER), key=lambda turn: turn.granted_at
    )
    owners: dict[int, Turn] = {}
    for turn in granted:
        other = owners.setdefault(turn.seq, turn)
        if other is not turn:
            yield Violation(
                "twice",
                f"seq {turn.seq} belongs to {other.who} for {other.lease} and to {turn.who} for"
                f" {turn.lease}",
            )
    highest, position = 0, 0
    for turn in sorted(granted, key=lambda turn: turn.asked_at):
        while granted[position].granted_at < turn.asked_at:
            highest, position = max(highest, granted[position].seq), position + 1
        if turn.seq <= highest:
            yield Violation("twice", f"{turn.who} got seq {turn.seq} after {highest}")


def _single(turns: Sequence[Turn]) -> Iterator[Violation]:
    """Check one checkout on its own."""
    for turn in turns:
        if turn.was_disturbed:
            continue
        if turn.failed_at < NEVER and not turn.is_denied:
            yield Violation(
                "error", f"{turn.who} after {turn.failed_at - turn.asked_at:.3f} s: {turn.failure}"
            )
        if turn.lost_at < NEVER:
            yield Violation("lost", f"{turn.who} lost {turn.lease} at {turn.lost_at:.3f}")
        # a process that never becomes idle is stuck
        if turn.max_wait_s + LATE_S < turn.answered_at - turn.asked_at < NEVER:
            yield Violation(
                "overtime",
                f"{turn.who} was answered after {turn.answered_at - turn.asked_at:.3f} s of"
                f" {turn.max_wait_s:.3f}",
            )
