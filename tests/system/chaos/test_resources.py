"""Test the leak detection of the chaos suite."""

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
    """Return a monitor that has sampled these file descriptor counts from one process."""
    return ResourceMonitor(
        {
            ("primary", 7): [
                ResourceUsage(count, threads=2, memory_kib=30_000) for count in descriptors
            ]
        }
    )


def test_steady_descriptor_growth_is_leak_but_fluctuation_is_not() -> None:
    """The number of idle connections varies, which must not be reported as a leak."""
    growing_counts = range(100, 100 + 12 * MAX_DESCRIPTOR_GROWTH, MAX_DESCRIPTOR_GROWTH)
    (leak,) = monitor_with_descriptors(*growing_counts).find_leaks()
    assert leak.startswith("primary (process 7): at most ")

    assert not list(monitor_with_descriptors(100, 400, 100, 100, 390, 400).find_leaks())
    assert not list(monitor_with_descriptors(100).find_leaks())


def test_thread_and_memory_growth_are_leaks() -> None:
    thread_leak = [
        ResourceUsage(descriptors=10, threads=count, memory_kib=30_000) for count in (2, 2, 9, 9)
    ]
    memory_leak = [
        ResourceUsage(descriptors=10, threads=2, memory_kib=size)
        for size in (30_000, 30_000, 70_000, 70_000)
    ]
    stable = thread_leak[:2]

    # Samples are keyed by process name and pid.
    monitor = ResourceMonitor({("a", 1): thread_leak, ("b", 2): memory_leak, ("c", 3): stable})
    assert len(list(monitor.find_leaks())) == 2

    monitor = ResourceMonitor({("a", 1): thread_leak, ("b", 2): memory_leak})
    assert monitor.max_growth() == ResourceUsage(descriptors=0, threads=7, memory_kib=40_000)
    assert ResourceMonitor().max_growth() == ResourceUsage(0, 0, 0)


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: counts in /proc")
def test_resource_usage_is_none_only_for_missing_process() -> None:
    """A process may exit between two samples, which must not raise an error."""
    usage = read_resource_usage(os.getpid())
    assert usage is not None
    assert usage.descriptors > 2
    assert usage.memory_kib > 1000
    # This pid is above Linux's maximum.
    assert read_resource_usage(2**22 + 1) is None


THREAD_STARTER = """
import sys, threading
stop = threading.Event()
print(flush=True), input()
for _ in range(3):
    threading.Thread(target=stop.wait, daemon=True).start()
print(flush=True), input()
stop.set(), sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: counts in /proc")
def test_threads_above_idle_limit_are_leak_until_they_exit() -> None:
    """A process may have two threads more than at the start, so a third is reported as a leak.

    The child starts with one thread. It prints a line when it is ready for the next step.
    """
    command = [sys.executable, "-c", THREAD_STARTER]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        monitor = ResourceMonitor()
        process.stdout.readline()
        monitor.limit_idle_threads("client", process.pid, extra_threads=2)

        print(file=process.stdin, flush=True)  # the child starts three more threads
        process.stdout.readline()
        (leak,) = monitor.find_leaks(timeout_s=0.0)
        assert leak.endswith("4 threads at rest, not 3")

        print(file=process.stdin, flush=True)  # the threads exit
        assert not list(monitor.find_leaks(WAIT_TIMEOUT_S))
