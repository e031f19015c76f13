"""Check the clients' histories of an episode against the licensing guarantees."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from tests.system.chaos.history import CheckoutRecord, to_operations
from tests.system.chaos.linearizability import NEVER, SearchLimitError, is_linearizable
from tests.system.chaos.load_profiles import FEATURES, PAIR

SCHEDULING_MARGIN_S = 1.0  # how long a process may have to wait for a CPU

CHECKERS = {
    "over-issued": "clients held more seats at one instant than the pool has (G1)",
    "twice": "one seq for two leases, or a later grant with a lower one (G3)",
    "two masters": "two servers were master at the same time (T7)",
    "forgotten": "a later master does not know an acknowledged grant (G2)",
    "no counter": "a pool's history is not linearizable",
    "error": "an error to a caller whose timeout allows for the election",
    "lost": "a running client lost a seat",
    "overtime": "a checkout took longer than timeout and wait",
    "orphaned": "a seat is still in use one TTL after all clients checked in or exited",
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
    for feature, seats in FEATURES.items():
        held = peak_seats_held(checkout for checkout in checkouts if checkout.feature == feature)
        if held > seats:
            yield Violation(
                "over-issued", f"{held} of {seats} seats of {feature} were held at once"
            )
    yield from _check_fencing_tokens(checkouts)
    yield from _check_availability(checkouts)
    yield from _check_linearizability(checkouts)


def _check_linearizability(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Yield a violation if no sequential order explains the grants, denials and check-ins.

    Only the PAIR pool is checked. Nobody queues for it, so it must behave like a simple counter.
    """
    history = [
        operation
        for number, checkout in enumerate(checkouts)
        if checkout.feature == PAIR.feature
        for operation in to_operations(checkout, f"checkout {number}")
    ]
    try:
        if is_linearizable(history, FEATURES[PAIR.feature]):
            return
        problem = f"no order explains the {len(history)} operations at {PAIR.feature}"
    except SearchLimitError as error:
        problem = f"undecided: {error}"
    yield Violation("no counter", problem)


def peak_seats_held(checkouts: Iterable[CheckoutRecord]) -> int:
    """Return the largest number of seats that clients held at one instant."""
    changes = [
        (at, change)
        for checkout in checkouts
        for start, stop in checkout.held_intervals()
        if start < stop
        for at, change in ((start, checkout.count), (stop, -checkout.count))
    ]
    peak = held = 0
    for _, change in sorted(changes):  # at the same instant, ends come before starts
        held += change
        peak = max(peak, held)
    return peak


def _check_fencing_tokens(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Yield a violation for each grant whose sequence number is duplicated or out of order."""
    granted = sorted(
        (checkout for checkout in checkouts if checkout.granted_at < NEVER),
        key=lambda checkout: checkout.granted_at,
    )
    owners: dict[int, CheckoutRecord] = {}
    for checkout in granted:
        owner = owners.setdefault(checkout.seq, checkout)
        if owner is not checkout:
            yield Violation(
                "twice",
                f"seq {checkout.seq} belongs to {owner.client_name} for {owner.lease}"
                f" and to {checkout.client_name} for {checkout.lease}",
            )
    # A grant's seq must exceed that of every grant received before it was requested.
    highest_seq = 0
    index = 0
    for checkout in sorted(granted, key=lambda checkout: checkout.requested_at):
        while granted[index].granted_at < checkout.requested_at:
            highest_seq = max(highest_seq, granted[index].seq)
            index += 1
        if checkout.seq <= highest_seq:
            yield Violation(
                "twice", f"{checkout.client_name} got seq {checkout.seq} after {highest_seq}"
            )


def _check_availability(checkouts: Sequence[CheckoutRecord]) -> Iterator[Violation]:
    """Yield a violation for each unexpected error, lost lease or exceeded checkout timeout.

    Clients that were frozen or terminated at the time are exempt.
    """
    for checkout in checkouts:
        if checkout.was_interrupted:
            continue
        if checkout.failed_at < NEVER and not checkout.is_denied:
            yield Violation(
                "error",
                f"{checkout.client_name} after {checkout.failed_at - checkout.requested_at:.3f} s:"
                f" {checkout.failure}",
            )
        if checkout.lost_at < NEVER:
            yield Violation(
                "lost", f"{checkout.client_name} lost {checkout.lease} at {checkout.lost_at:.3f}"
            )
        # A checkout that never completes is reported by the controller instead.
        if (
            checkout.max_wait_s + SCHEDULING_MARGIN_S
            < checkout.completed_at - checkout.requested_at
            < NEVER
        ):
            yield Violation(
                "overtime",
                f"{checkout.client_name} got a response after"
                f" {checkout.completed_at - checkout.requested_at:.3f} s of"
                f" {checkout.max_wait_s:.3f}",
            )
