"""Which growth of a process the chaos suite reports as a leak."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.processes.children import LIMIT_S
from tests.system.chaos.gauges import DESCRIPTORS_MORE, Gauges, Reading, reading


def gauges(*descriptors: int) -> Gauges:
    """Return the gauges of one process with these numbers of descriptors."""
    return Gauges({("primary", 7): [Reading(each, 2, 30_000) for each in descriptors]})


def test_steady_growth_is_reported_and_fluctuation_is_not() -> None:
    """A leak exceeds every limit and stays above it; the number of idle connections varies."""
    (grown,) = gauges(*range(100, 100 + 12 * DESCRIPTORS_MORE, DESCRIPTORS_MORE)).grown()
    assert grown.startswith("primary (process 7): at most ")
    assert not list(gauges(100, 400, 100, 100, 390, 400).grown())
    assert not list(gauges(100).grown())


def test_threads_and_memory_are_measured_too() -> None:
    """Each has a limit of its own."""
    threads = [Reading(10, each, 30_000) for each in (2, 2, 9, 9)]
    memory = [Reading(10, 2, each) for each in (30_000, 30_000, 70_000, 70_000)]
    assert (
        len(list(Gauges({("a", 1): threads, ("b", 2): memory, ("c", 3): threads[:2]}).grown())) == 2
    )
    assert Gauges({("a", 1): threads, ("b", 2): memory}).most() == Reading(0, 7, 40_000)
    assert Gauges().most() == Reading(0, 0, 0)


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: counts in /proc")
def test_a_running_process_can_be_measured_and_an_ended_one_cannot() -> None:
    """No exception: a process may end between two readings."""
    now = reading(os.getpid())
    assert now is not None
    assert now.descriptors > 2
    assert now.memory_kib > 1000
    assert reading(2**22 + 1) is None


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
        watched = Gauges()
        process.stdout.readline()
        watched.expect_at_rest("client", process.pid, more_threads=2)
        print(file=process.stdin, flush=True)
        process.stdout.readline()
        (grown,) = watched.grown(drain_s=0.0)
        assert grown.endswith("4 threads at rest, not 3")
        print(file=process.stdin, flush=True)
        assert not list(watched.grown(LIMIT_S))
