"""Only a measured stall of the machine lets an episode be played again, and only for lateness."""

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.system.chaos import replay
from tests.system.chaos.stalls import Stalls, read_threads
from tests.system.chaos.verdict import Violation


@pytest.mark.parametrize(
    "samples, longest_s",
    [
        ([(50, False), (50, False)], 0),
        ([(50, False), (53, False), (54, False)], 3),
        ([(0, True), (0, True), (0, True)], 2),
        ([(0, True), (0, False), (0, True)], 0),
    ],
)
def test_the_longest_wait_is_kept(samples, longest_s):
    left = iter(samples)
    stalls = Stalls(lambda: [1], lambda _: [("thread", *next(left))])
    for now in range(len(samples)):
        stalls.sample(now)
    assert stalls.longest_s == longest_s


@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="Linux only: schedstat")
def test_the_kernel_reports_this_process_and_none_that_is_down():
    assert next(read_threads(os.getpid()))[0] == str(os.getpid())
    assert not list(read_threads(None))


@pytest.mark.parametrize(
    "checkers, stall_s, plays",
    [([], 9, 1), (["lost"], 0.01, 1), (["lost", "over-issued"], 9, 1), (["lost"], 9, 3)],
)
def test_an_episode_is_repeated(monkeypatch, checkers, stall_s, plays):
    played, stalls = [], nullcontext(SimpleNamespace(longest_s=stall_s))
    outcome = SimpleNamespace(violations=[Violation(each, "") for each in checkers])
    run = SimpleNamespace(list_pids=list, play=lambda *_: played.append(1) or outcome)
    monkeypatch.setattr(replay, "Stalls", lambda _: stalls)
    assert replay.play_undisturbed(run, 0, "kill") is outcome
    assert len(played) == plays
