"""Only a measured stall of the machine lets an episode be played again, and only for lateness."""

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.system.chaos import retry
from tests.system.chaos.checkers import Violation
from tests.system.chaos.stalls import StallMonitor, read_thread_waits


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
    stalls = StallMonitor(lambda: [1], lambda _: [("thread", *next(left))])
    for now in range(len(samples)):
        stalls.sample(now)
    assert stalls.longest_s == longest_s


@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="Linux only: schedstat")
def test_the_kernel_reports_this_process_and_none_that_is_down():
    assert next(read_thread_waits(os.getpid()))[0] == str(os.getpid())
    assert not list(read_thread_waits(None))


@pytest.mark.parametrize(
    "checkers, stall_s, plays",
    [([], 9, 1), (["lost"], 0.01, 1), (["lost", "over-issued"], 9, 1), (["lost"], 9, 3)],
)
def test_an_episode_is_repeated(monkeypatch, checkers, stall_s, plays):
    played, stalls = [], nullcontext(SimpleNamespace(longest_s=stall_s))
    result = SimpleNamespace(violations=[Violation(each, "") for each in checkers])
    controller = SimpleNamespace(list_pids=list, run_episode=lambda *_: played.append(1) or result)
    monkeypatch.setattr(retry, "StallMonitor", lambda _: stalls)
    assert retry.run_episode_with_retries(controller, 0, "kill") is result
    assert len(played) == plays
