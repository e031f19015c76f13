"""The comparison's episodes on palclient: real servers and clients, the leader killed or frozen.

``make compare`` runs the other systems, where they are installed.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.proof.compare import episodes, ours
from tests.proof.compare.episodes import CLIENTS, FREEZE, KILL, Round

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        sys.platform == "win32",
        reason="POSIX only: SIGSTOP, and polling pipes",
    ),
]


TTL_S = 2.5


@pytest.mark.timeout(180)
@pytest.mark.parametrize("kind", [KILL, pytest.param(FREEZE, marks=pytest.mark.slow)])
def test_an_episode_with_palclient_has_figures_and_no_errors(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G1, G2: each client's failover time is measured.

    There are no lost, over-issued or orphaned seats, and no errors.
    """
    monkeypatch.setattr(episodes, "AFTER_S", 0.5)
    monkeypatch.setattr(episodes, "FREEZE_S", 2.6)
    monkeypatch.setattr(episodes, "TTL_S", TTL_S)
    monkeypatch.setattr(ours, "TTL_S", TTL_S)
    with Round(ours.PalTriad(), tmp_path / "round", 1) as running:
        assert len(running.warm(5)) == 5
        outcome = running.play(kind)
        left = running.abandon() if kind == FREEZE else 0
    assert not outcome.stuck
    assert outcome.election_s
    assert 0 < outcome.election_s < min(outcome.outage_s)
    assert len(outcome.beyond_s) == CLIENTS
    assert outcome.acquires >= 2 * CLIENTS
    assert (outcome.errors, outcome.lost, outcome.over_issued, outcome.orphaned, left) == (
        0,
        0,
        0,
        0,
        0,
    ), outcome.first_errors
