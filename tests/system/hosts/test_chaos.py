"""Chaos episodes on a real network: three servers and the clients on machines of their own."""

from __future__ import annotations

import os
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.system.chaos.__main__ import describe_violations
from tests.system.chaos.controller import ChaosController, EpisodeResult, shuffled_kinds
from tests.system.chaos.load_profiles import FEATURES, HEARTBEAT_S
from tests.system.hosts.episodes import CLIENT, KINDS
from tests.system.hosts.machines import network, why_not
from tests.system.hosts.servers import Triad

EPISODES = 3 * len(KINDS)
SEED = os.environ.get("SEED") or "1"
if not SEED.isdecimal():
    pytest.fail(f"SEED must be an integer from 0, got {SEED!a}", pytrace=False)

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def play(seed: int, folder: Path) -> list[EpisodeResult]:
    """Run the episodes of this seed until one gets stuck."""
    outcomes: list[EpisodeResult] = []
    with network("lic1", "lic2", "lic3", CLIENT) as joined:
        triad = Triad(joined, FEATURES, HEARTBEAT_S, folder)
        through = joined.machines[CLIENT].command()
        with ChaosController(seed, folder, triad, KINDS, command_prefix=through) as run:
            for number, kind in enumerate(islice(shuffled_kinds(seed, list(KINDS)), EPISODES)):
                outcomes.append(run.run_episode(number, kind))
                if any(violation.checker == "stuck" for violation in outcomes[-1].violations):
                    break
    return outcomes


def test_no_fault_of_a_network_breaks_a_guarantee(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """G1 to G4: servers get SIGKILL and SIGSTOP; packets are dropped, refused and forgotten.

    The environment variable SEED selects other episodes. The growth of processes is not judged: a
    server keeps a connection that the firewall has forgotten for some minutes.
    """
    if reason := why_not():
        pytest.skip(reason)
    outcomes = play(int(SEED), tmp_path)
    checkouts = sum(outcome.checkouts for outcome in outcomes)
    with capsys.disabled():
        sys.stdout.write(f"\n{len(outcomes)} episodes, seed {SEED}: {checkouts} checkouts\n")
    complaints = "\n".join(describe_violations(outcomes, ()))
    assert not complaints, f"SEED={SEED}\n{complaints}"
    assert len(outcomes) == EPISODES
