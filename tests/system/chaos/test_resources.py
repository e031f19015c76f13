"""Which growth of a process the chaos suite reports as a leak."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.system.chaos.resources import (
    MAX_DESCRIPTOR_GROWTH,
    ResourceMonitor,
    ResourceUsage,
    read_resource_usage,
)


def monitor_with_descriptors(*descriptors: int) -> ResourceMonitor:
    """Return the gauges of one process with these numbers of descriptors."""
    return ResourceMonitor(
        {("primary", 7): [ResourceUsage(each, 2, 30_000) for each in descriptors]}
    )


def test_steady_growth_is_reported_and_fluctuation_is_not() -> None:
    """A leak exceeds every limit and stays above it; the number of idle connections varies."""
    (grown,) = monitor_with_descriptors(
        *range(100, 100 + 12 * MAX_DESCRIPTOR_GROWTH, MAX_DESCRIPTOR_GROWTH)
    ).find_leaks()
    assert grown.startswith("primary (process 7): at most ")
    assert not list(monitor_with_descriptors(100, 400, 100, 100, 390, 400).find_leaks())
    assert not list(monitor_with_descriptors(100).find_leaks())


def test_threads_and_memory_are_measured_too() -> None:
    """Each has a limit of its own."""
    threads = [ResourceUsage(10, each, 30_000) for each in (2, 2, 9, 9)]
    memory = [ResourceUsage(10, 2, each) for each in (30_000, 30_000, 70_000, 70_000)]
    assert (
        len(
            list(
                ResourceMonitor(
                    {("a", 1): threads, ("b", 2): memory, ("c", 3): threads[:2]}
                ).find_leaks()
            )
        )
        == 2
    )
    assert ResourceMonitor({("a", 1): threads, ("b", 2): memory}).max_growth() == ResourceUsage(
        0, 7, 40_000
    )
    assert ResourceMonitor().max_growth() == ResourceUsage(0, 0, 0)


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: counts in /proc")
def test_a_running_process_can_be_measured_and_an_ended_one_cannot() -> None:
    """No exception: a process may end between two readings."""
    now = read_resource_usage(os.getpid())
    assert now is not None
    assert now.descriptors > 2
    assert now.memory_kib > 1000
    assert read_resource_usage(2**22 + 1) is None


THREE_THREADS = """
import sys, threading
ended = threading.Event()
print(flush=True), input()
for _ in range(3):
    threading.Thread(target=ended.wait, daemon=True).start()
print(flush=True), input()
ended.set(), sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: counts in /proc")
def test_threads_that_stay_at_rest_are_a_leak_and_those_that_end_are_not() -> None:
    """One too many is enough."""
    command, pipe = [sys.executable, "-c", THREE_THREADS], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        watched = ResourceMonitor()
        process.stdout.readline()
        watched.limit_idle_threads("client", process.pid, extra_threads=2)
        print(file=process.stdin, flush=True)
        process.stdout.readline()
        (grown,) = watched.find_leaks(timeout_s=0.0)
        assert grown.endswith("4 threads at rest, not 3")
        print(file=process.stdin, flush=True)
        assert not list(watched.find_leaks(WAIT_TIMEOUT_S))
