"""Measure delays that users notice: waiting for a seat, and exiting while the server is frozen."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from benchmarks.pairs import ValueRow
from benchmarks.sites import Deployment, run_single_server
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess

TASKS = 8
TASK_S = 0.5
HOLDER_PROGRAM = """
import contextlib, sys
from palclient import Client, checkout
with contextlib.ExitStack() as stack:
    for _ in range({leases}):
        stack.enter_context({checkout})
    print("held")
    input()
"""
CHECKOUTS = {
    "checkout()": "checkout('X', servers=sys.argv[1])",
    "one Client per lease": "stack.enter_context(Client(sys.argv[1])).checkout('X')",
}


def measure_waits(_rounds: int) -> Iterator[ValueRow]:
    """Time queueing for a seat and exiting. One round is enough, since timers dominate both."""
    with run_single_server() as deployment:
        # A target is the maximum acceptable time in seconds, for display. Four workers have none.
        for workers, target in ((2, "8"), (4, "")):
            label = f"{workers} workers share a seat for {TASKS} tasks of {TASK_S} s"
            yield ValueRow(
                label=label,
                value=_measure_seat_sharing_s(deployment, workers),
                unit="s",
                target=target,
            )

        # Time the exit of an application whose check-ins get no response.
        for name, checkout in CHECKOUTS.items():
            for leases in (1, 3):
                elapsed_s = _measure_exit_s(
                    deployment, HOLDER_PROGRAM.format(leases=leases, checkout=checkout)
                )
                label = f"exit with a silent server, {name}, leases: {leases}"
                yield ValueRow(label=label, value=elapsed_s, unit="s", target="2.5")


def _measure_seat_sharing_s(deployment: Deployment, workers: int) -> float:
    """Return how long the workers take to finish all tasks when they queue for a single seat."""

    def work(_worker: int) -> None:
        with deployment.client() as client:
            for _ in range(TASKS // workers):
                with client.checkout("ONE", wait=None):
                    time.sleep(TASK_S)

    started_at = time.perf_counter()
    with ThreadPoolExecutor(workers) as pool:
        list(pool.map(work, range(workers)))
    return round(time.perf_counter() - started_at, 2)


def _measure_exit_s(deployment: Deployment, program: str) -> float:
    """Return how long a program that holds leases takes to exit while the server is frozen."""
    assert sys.platform != "win32", "freezing the server needs SIGSTOP"
    with PythonProcess(program, deployment.servername) as child:
        child.wait_for_line("held")
        deployment.master.process.send_signal(signal.SIGSTOP)
        try:
            started_at = time.perf_counter()
            child.send_line("")
            child.process.wait(WAIT_TIMEOUT_S)
            return round(time.perf_counter() - started_at, 2)
        finally:
            deployment.master.process.send_signal(signal.SIGCONT)
