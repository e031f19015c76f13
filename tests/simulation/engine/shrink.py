"""Shrink a failing history to few faults and busy clients, so that a person can read it."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import replace

from tests.simulation.engine.checks import CHECKERS
from tests.simulation.engine.history import HistoryOutcome, HistorySubset
from tests.simulation.engine.profiles import WorkloadProfile

MAX_ATTEMPTS = 60  # histories that shrinking may run, for faults and for clients each
CHECKOUT_ID = re.compile(r"00000000-0000-4000-8000-([0-9a-f]{6})([0-9a-f]{6})")
REDUNDANT_LINES = ("log: OUT", "log: DENIED", "log: QUEUED", "log: CONNECTED")
"""Trace entries that repeat what the responses and the journal contain."""


def shrink_history(
    seed: int, profile: WorkloadProfile, run_history: Callable[..., HistoryOutcome]
) -> HistoryOutcome:
    """Remove faults, then clients, one by one while the same checker still fails.

    Return the last failing history, with its trace.
    """
    checkers = {violation.checker for violation in run_history(seed, profile).violations}
    faults = frozenset(range(profile.faults))
    clients = frozenset(range(profile.clients))

    def still_fails(subset: HistorySubset) -> bool:
        return bool(
            checkers
            & {
                violation.checker
                for violation in run_history(seed, profile, subset=subset).violations
            }
        )

    for number in range(min(profile.faults, MAX_ATTEMPTS)):
        if still_fails(HistorySubset(faults=faults - {number}, clients=clients)):
            faults -= {number}
    for number in range(min(profile.clients, MAX_ATTEMPTS)):
        if still_fails(HistorySubset(faults=faults, clients=clients - {number})):
            clients -= {number}
    outcome = run_history(
        seed, profile, keep_trace=True, subset=HistorySubset(faults=faults, clients=clients)
    )
    return replace(outcome, trace=describe_failure(outcome, checkers))


def describe_failure(outcome: HistoryOutcome, checkers: Collection[str]) -> tuple[str, ...]:
    """Return a failing history's trace up to its last violation, with an explanatory header."""
    last = max(
        (number for number, line in enumerate(outcome.trace) if "VIOLATION" in line),
        default=len(outcome.trace) - 1,
    )
    header = [f"seed {outcome.seed}, profile {outcome.profile!r}, shrunk"]
    header += [
        f"  broken: {name}: {CHECKERS.get(name, 'see its checker')}" for name in sorted(checkers)
    ]
    header.append(
        "  Times are true seconds; c1-2 is the second checkout of client1; messages between nodes"
        " are left out."
    )
    lines = [
        line
        for line in outcome.trace[: last + 1]
        if not any(marker in line for marker in REDUNDANT_LINES)
    ]
    return (*header, *(CHECKOUT_ID.sub(_abbreviate_checkout_id, line) for line in lines))


def _abbreviate_checkout_id(match: re.Match[str]) -> str:
    """Return ``c<client number>-<checkout number>``."""
    return f"c{int(match[1], 16)}-{int(match[2], 16)}"
