"""Test stall detection, and the retries that it allows."""

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.systems import needs_linux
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
def test_stall_monitor_records_longest_wait(samples, longest_s):
    """The longest stall is the largest rise in CPU wait, or the longest unbroken disk wait.

    Each sample is (total seconds waited for a CPU, is blocked on disk), one second apart.
    """
    remaining_samples = iter(samples)
    monitor = StallMonitor(lambda: [1], lambda _: [("thread", *next(remaining_samples))])
    for now in range(len(samples)):
        monitor.sample(now)
    assert monitor.longest_s == longest_s


@needs_linux("schedstat")  # Wine shows the host's /proc, but has its own process IDs
@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="the kernel has no schedstat")
def test_read_thread_waits_lists_threads_of_running_process_only():
    # The first field is the thread ID, which equals the pid for the main thread.
    assert next(read_thread_waits(os.getpid()))[0] == str(os.getpid())
    # A node that is down has no pid.
    assert not list(read_thread_waits(None))


@pytest.mark.parametrize(
    "failed_checkers, stall_s, expected_attempts",
    [([], 9, 1), (["lost"], 0.01, 1), (["lost", "over-issued"], 9, 1), (["lost"], 9, 3)],
)
def test_episode_is_retried_only_for_timing_violations_during_stall(
    monkeypatch, failed_checkers, stall_s, expected_attempts
):
    """An overloaded machine can explain a lost lease, but never an over-issued seat."""
    attempts = []
    monitor = nullcontext(SimpleNamespace(longest_s=stall_s))
    result = SimpleNamespace(violations=[Violation(checker, "") for checker in failed_checkers])
    controller = SimpleNamespace(
        list_pids=list, run_episode=lambda *_: attempts.append(1) or result
    )
    monkeypatch.setattr(retry, "StallMonitor", lambda _: monitor)
    assert retry.run_episode_with_retries(controller, 0, "kill") is result
    assert len(attempts) == expected_attempts
