"""Some chaos episodes, with real servers and clients; the clients' histories are checked."""

from __future__ import annotations

import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.system.chaos.controller import ChaosController, make_triad, shuffled_kinds
from tests.system.chaos.episodes import KINDS
from tests.system.chaos.retry import (
    run_episode_with_retries,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        sys.platform == "win32",
        reason="POSIX only: SIGSTOP, and polling pipes",
    ),
]


def play(directory: Path, seed: int, first: int, count: int) -> list[str]:
    """Run consecutive episodes of the seed; return the violations."""
    kinds = enumerate(shuffled_kinds(seed, list(KINDS)))
    with ChaosController(
        seed, directory, make_triad(directory), KINDS, client_kinds=("threads", "tasks")
    ) as controller:
        results = [
            run_episode_with_retries(controller, *each)
            for each in islice(kinds, first, first + count)
        ]
        grown = list(controller.resource_monitor.find_leaks())
    # each before and after the fault, or else the episode is "stuck"
    assert all(result.checkouts >= 2 for result in results), "the clients did not work"
    return [
        f"{result.kind} ({result.note}): {violation}"
        for result in results
        for violation in result.violations
    ] + grown


# Two classes, since the tests of one class run on one worker, and an episode waits three seconds.


@pytest.mark.long
@pytest.mark.timeout(300)
class TestTenEpisodes:
    """G1 to G4, T1, T4, T5, T7: the clients' histories show no violation, whatever fails."""

    def test_break_no_guarantee(self, tmp_path: Path) -> None:
        """Each kind of episode is in these ten or in the next."""
        assert not play(tmp_path, 2, 0, 10)


@pytest.mark.long
@pytest.mark.timeout(300)
class TestTenMoreEpisodes:
    """The same for the other kinds."""

    def test_break_no_guarantee(self, tmp_path: Path) -> None:
        """See TestTenEpisodes."""
        assert not play(tmp_path, 2, 10, 10)


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_over_issue_after_the_loss_of_the_lease_table_is_detected(tmp_path: Path) -> None:
    """G5, E9: under ``grants="flexnet"`` a new master grants seats that are still held.

    The checkers must find that in the histories of real clients.
    """
    with ChaosController(3, tmp_path, make_triad(tmp_path, grants="flexnet"), KINDS) as controller:
        found = {
            violation.checker
            for number in range(3)
            for violation in controller.run_episode(number, "kill").violations
        }
    assert found & {"over-issued", "no counter"}
