"""Shrink a failing history to few faults and busy clients, so that a person can read it."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import replace

from tests.simulation.fake_triad.checks import CHECKERS
from tests.simulation.fake_triad.history import Outcome, Subset, play
from tests.simulation.fake_triad.profiles import Profile

TRIES = 60  # histories that shrinking may run, for faults and for clients each
ID = re.compile(r"00000000-0000-4000-8000-([0-9a-f]{6})([0-9a-f]{6})")
DUPLICATES = ("log: OUT", "log: DENIED", "log: QUEUED", "log: CONNECTED")
"""Trace entries that repeat what the answers and the journal contain."""


def shrunk(seed: int, profile: Profile, play: Callable[..., Outcome] = play) -> Outcome:
    """Remove faults, then clients, one by one while the same checker still fails.

    Return the last failing history, with its trace.
    """
    wanted = {violation.checker for violation in play(seed, profile).violations}
    faults, clients = frozenset(range(profile.faults)), frozenset(range(profile.clients))

    def fails(kept: Subset) -> bool:
        return bool(
            wanted & {violation.checker for violation in play(seed, profile, kept=kept).violations}
        )

    for number in range(min(profile.faults, TRIES)):
        if fails(Subset(faults=faults - {number}, clients=clients)):
            faults -= {number}
    for number in range(min(profile.clients, TRIES)):
        if fails(Subset(faults=faults, clients=clients - {number})):
            clients -= {number}
    outcome = play(seed, profile, keeps_trace=True, kept=Subset(faults=faults, clients=clients))
    return replace(outcome, trace=describe_failure(outcome, wanted))


def describe_failure(outcome: Outcome, wanted: Collection[str]) -> tuple[str, ...]:
    """Return the trace of a failing history up to its last violation of a ``wanted`` kind.

    The first lines contain what a reader must know.
    """
    last = max(
        (number for number, line in enumerate(outcome.trace) if "VIOLATION" in line),
        default=len(outcome.trace) - 1,
    )
    head = [f"seed {outcome.seed}, profile {outcome.profile!r}, shrunk"]
    head += [
        f"  broken: {name}: {CHECKERS.get(name, 'see its checker')}" for name in sorted(wanted)
    ]
    head.append(
        "  Times are true seconds; c1-2 is the second checkout of client1; messages between nodes"
        " are left out."
    )
    lines = [
        line for line in outcome.trace[: last + 1] if not any(word in line for word in DUPLICATES)
    ]
    return (*head, *(ID.sub(_short, line) for line in lines))


def _short(found: re.Match[str]) -> str:
    return f"c{int(found[1], 16)}-{int(found[2], 16)}"
