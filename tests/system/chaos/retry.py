"""Replay a chaos episode that a stall of the machine has disturbed."""

from __future__ import annotations

from tests.system.chaos.controller import ChaosController, EpisodeResult
from tests.system.chaos.stalls import MIN_STALL_S, StallMonitor

LATENESS = {"error", "lost", "orphaned", "overtime"}
"""The checkers that count on each process running when it is due. The others hold in any case."""
ATTEMPTS = 3


def run_episode_with_retries(controller: ChaosController, number: int, kind: str) -> EpisodeResult:
    """Play an episode, and again if a stall explains its violations. The last attempt counts."""
    for _ in range(ATTEMPTS - 1):
        with StallMonitor(controller.list_pids) as stalls:
            result = controller.run_episode(number, kind)
        found = {violation.checker for violation in result.violations}
        if not found or not found <= LATENESS or stalls.longest_s < MIN_STALL_S:
            return result
    return controller.run_episode(number, kind)
