"""Retry a chaos episode that failed because the machine stalled."""

from __future__ import annotations

from tests.system.chaos.controller import ChaosController, EpisodeResult
from tests.system.chaos.stalls import MIN_STALL_S, StallMonitor

TIMING_CHECKERS = {"error", "lost", "orphaned", "overtime"}
"""The checkers that assume that processes are scheduled promptly. The others must always pass."""
MAX_ATTEMPTS = 3


def run_episode_with_retries(controller: ChaosController, number: int, kind: str) -> EpisodeResult:
    """Run an episode, retrying if only timing checks failed and the machine stalled meanwhile."""
    for _ in range(MAX_ATTEMPTS - 1):
        with StallMonitor(controller.list_pids) as monitor:
            result = controller.run_episode(number, kind)
        failed_checkers = {violation.checker for violation in result.violations}
        if (
            not failed_checkers
            or not failed_checkers <= TIMING_CHECKERS
            or monitor.longest_s < MIN_STALL_S
        ):
            return result
    return controller.run_episode(number, kind)
