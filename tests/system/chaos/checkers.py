"""Check the guarantees on the clients' histories of an episode."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from tests.system.chaos.history import CheckoutRecord, to_operations
from tests.system.chaos.linearizability import NEVER, SearchLimitError, is_linearizable
from tests.system.chaos.load_profiles import FEATURES, PAIR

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


def find_violations(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Return all violations in one episode's history."""
    for feature, pool in FEATURES.items():
        held = peak_seats_held(checkout for checkout in checkouts if checkout.feature == feature)
        if held > pool:
            yield Violation("over-issued", f"{held} of {pool} seats of {feature} were held at once")
    yield from _fencing(checkouts)
    yield from _single(checkouts)
    yield from _counting(checkouts)


def _counting(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Check that the pool without a queue behaves as one counter."""
    history = [
        operation
        for number, checkout in enumerate(checkouts)
        if checkout.feature == PAIR.feature
        for operation in to_operations(checkout, f"turn {number}")
    ]
    try:
        verdict = (
            ""
            if is_linearizable(history, FEATURES[PAIR.feature])
            else f"no order explains the {len(history)} operations at {PAIR.feature}"
        )
    except SearchLimitError as error:
        verdict = f"undecided: {error}"
    if verdict:
        yield Violation("no counter", verdict)


def peak_seats_held(checkouts: Iterable[CheckoutRecord]) -> int:
    """Return the largest number of seats that clients held at one instant."""
    steps = [
        (at, change)
        for checkout in checkouts
        for start, stop in checkout.held_intervals()
        if start < stop
        for at, change in ((start, checkout.count), (stop, -checkout.count))
    ]
    most = held = 0
    for _, change in sorted(steps):  # at the same instant, ends come before starts
        held += change
        most = max(most, held)
    return most


def _fencing(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Check that each seq belongs to one lease, and that later checkouts get higher ones."""
    granted = sorted(
        (checkout for checkout in checkouts if checkout.granted_at < NEVER),
        key=lambda checkout: checkout.granted_at,
    )
    owners: dict[int, CheckoutRecord] = {}
    for checkout in granted:
        other = owners.setdefault(checkout.seq, checkout)
        if other is not checkout:
            yield Violation(
                "twice",
                f"seq {checkout.seq} belongs to {other.client_name} for {other.lease} and to {checkout.client_name} for"
                f" {checkout.lease}",
            )
    highest, position = 0, 0
    for checkout in sorted(granted, key=lambda checkout: checkout.requested_at):
        while granted[position].granted_at < checkout.requested_at:
            highest, position = max(highest, granted[position].seq), position + 1
        if checkout.seq <= highest:
            yield Violation(
                "twice", f"{checkout.client_name} got seq {checkout.seq} after {highest}"
            )


def _single(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Check one checkout on its own."""
    for checkout in checkouts:
        if checkout.was_interrupted:
            continue
        if checkout.failed_at < NEVER and not checkout.is_denied:
            yield Violation(
                "error",
                f"{checkout.client_name} after {checkout.failed_at - checkout.requested_at:.3f} s: {checkout.failure}",
            )
        if checkout.lost_at < NEVER:
            yield Violation(
                "lost", f"{checkout.client_name} lost {checkout.lease} at {checkout.lost_at:.3f}"
            )
        # a process that never becomes idle is stuck
        if checkout.max_wait_s + LATE_S < checkout.completed_at - checkout.requested_at < NEVER:
            yield Violation(
                "overtime",
                f"{checkout.client_name} was answered after {checkout.completed_at - checkout.requested_at:.3f} s of"
                f" {checkout.max_wait_s:.3f}",
            )
