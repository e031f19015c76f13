"""Replay a chaos episode that a stall of the machine has disturbed."""

from __future__ import annotations

from tests.system.chaos.controller import Outcome, Run
from tests.system.chaos.stalls import STALL_S, Stalls

LATENESS = {"error", "lost", "orphaned", "overtime"}
"""The checkers that count on each process running when it is due. The others hold in any case."""
ATTEMPTS = 3


def play_undisturbed(run: Run, number: int, kind: str) -> Outcome:
    """Play an episode, and again if a stall explains its violations. The last attempt counts."""
    for _ in range(ATTEMPTS - 1):
        with Stalls(run.list_pids) as stalls:
            outcome = run.play(number, kind)
        found = {violation.checker for violation in outcome.violations}
        if not found or not found <= LATENESS or stalls.longest_s < STALL_S:
            return outcome
    return run.play(number, kind)
