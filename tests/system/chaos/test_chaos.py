"""Run chaos episodes on a fake triad with real client processes."""

from __future__ import annotations

import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.system.chaos.controller import ChaosController, make_triad, shuffled_kinds
from tests.system.chaos.episodes import KINDS
from tests.system.chaos.retry import run_episode_with_retries

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        sys.platform == "win32",
        reason="POSIX only: SIGSTOP, and polling pipes",
    ),
]


def collect_violations(directory: Path, seed: int, first: int, count: int) -> list[str]:
    """Run ``count`` episodes of the seed's fault sequence; return all violations and leaks."""
    kinds = enumerate(shuffled_kinds(seed, list(KINDS)))
    with ChaosController(
        seed, directory, make_triad(directory), KINDS, client_kinds=("threads", "tasks")
    ) as controller:
        results = [
            run_episode_with_retries(controller, number, kind)
            for number, kind in islice(kinds, first, first + count)
        ]
        leaks = list(controller.resource_monitor.find_leaks())
    # Every episode waits for a checkout before the fault and another after it.
    assert all(result.checkouts >= 2 for result in results), "the clients did not work"
    return [
        f"{result.kind} ({result.note}): {violation}"
        for result in results
        for violation in result.violations
    ] + leaks


# Each episode takes about three seconds. Separate classes can run on separate pytest workers.


@pytest.mark.long
@pytest.mark.timeout(300)
class TestFirstTenEpisodes:
    """Episodes 0 to 9. The checkers cover rules G1 to G4, T1, T4, T5 and T7."""

    def test_faults_violate_no_guarantee(self, tmp_path: Path) -> None:
        """Ten kinds of fault must not over-issue, lose or leak a seat."""
        assert not collect_violations(tmp_path, seed=2, first=0, count=10)


@pytest.mark.long
@pytest.mark.timeout(300)
class TestNextTenEpisodes:
    """Episodes 10 to 19."""

    def test_faults_violate_no_guarantee(self, tmp_path: Path) -> None:
        """Ten more kinds of fault must not over-issue, lose or leak a seat."""
        assert not collect_violations(tmp_path, seed=2, first=10, count=10)


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_checkers_detect_over_issue_by_unreplicated_triad(tmp_path: Path) -> None:
    """Validate the checkers against a triad that is known to be unsafe.

    With ``grants="flexnet"``, seats are not replicated, so a new master grants them again.
    """
    with ChaosController(3, tmp_path, make_triad(tmp_path, grants="flexnet"), KINDS) as controller:
        failed_checkers = {
            violation.checker
            for number in range(3)
            for violation in controller.run_episode(number, "kill").violations
        }
    # "no counter" is the linearizability checker.
    assert failed_checkers & {"over-issued", "no counter"}
