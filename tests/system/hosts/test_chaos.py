"""Chaos episodes on a real network, with each server and the clients in separate namespaces."""

from __future__ import annotations

import os
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.system.chaos.__main__ import describe_violations
from tests.system.chaos.controller import ChaosController, EpisodeResult, shuffled_kinds
from tests.system.chaos.load_profiles import FEATURES, HEARTBEAT_S
from tests.system.chaos.retry import run_episode_with_retries
from tests.system.hosts.episodes import CLIENT, KINDS
from tests.system.hosts.machines import create_network, namespace_skip_reason
from tests.system.hosts.servers import MultiHostFakeTriad

EPISODES = 3 * len(KINDS)
SEED = os.environ.get("SEED") or "1"
if not SEED.isdecimal():
    pytest.fail(f"SEED must be an integer from 0, got {SEED!a}", pytrace=False)

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def run_episodes(seed: int, directory: Path) -> list[EpisodeResult]:
    """Run this seed's chaos episodes and return their results. Stop early if one gets stuck."""
    outcomes: list[EpisodeResult] = []
    with create_network("lic1", "lic2", "lic3", CLIENT) as virtual_network:
        triad = MultiHostFakeTriad(virtual_network, FEATURES, HEARTBEAT_S, directory)
        command_prefix = virtual_network.machines[CLIENT].command()
        with ChaosController(
            seed, directory, triad, KINDS, command_prefix=command_prefix
        ) as controller:
            for number, kind in enumerate(islice(shuffled_kinds(seed, list(KINDS)), EPISODES)):
                outcomes.append(run_episode_with_retries(controller, number, kind))
                if any(violation.checker == "stuck" for violation in outcomes[-1].violations):
                    break
    return outcomes


def test_network_faults_never_lose_or_double_grant_seats(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Run random episodes in which servers fail and packets are dropped.

    Set the SEED environment variable to run other episodes. Resource growth is not checked, because
    a server keeps a connection for minutes after the firewall has dropped it.
    """
    if reason := namespace_skip_reason():
        pytest.skip(reason)
    outcomes = run_episodes(int(SEED), tmp_path)
    checkouts = sum(outcome.checkouts for outcome in outcomes)
    with capsys.disabled():
        sys.stdout.write(f"\n{len(outcomes)} episodes, seed {SEED}: {checkouts} checkouts\n")
    violations = "\n".join(describe_violations(outcomes, ()))
    assert not violations, f"SEED={SEED}\n{violations}"
    assert len(outcomes) == EPISODES
