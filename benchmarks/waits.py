"""The waits that users notice: for a seat that is handed over, and for an exit without servers."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from benchmarks.pairs import Figure
from benchmarks.sites import Running, one_server
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess

TASKS, TASK_S = 8, 0.5
HOLDER = """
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
    "a Client each": "stack.enter_context(Client(sys.argv[1])).checkout('X')",
}


def waits(_rounds: int) -> Iterator[Figure]:
    """Time each case once, since timers decide the results."""
    with one_server() as running:
        for workers, goal in ((2, "8"), (4, "")):
            what = f"{workers} workers share a seat for {TASKS} tasks of {TASK_S} s"
            yield Figure(what=what, ours=_share_seat_s(running, workers), unit="s", goal=goal)
        for name, checkout in CHECKOUTS.items():
            for leases in (1, 3):
                took_s = _exit_s(running, HOLDER.format(leases=leases, checkout=checkout))
                what = f"exit with a silent server, {name}, leases: {leases}"
                yield Figure(what=what, ours=took_s, unit="s", goal="2.5")


def _share_seat_s(running: Running, workers: int) -> float:
    def work(_worker: int) -> None:
        with running.client() as client:
            for _ in range(TASKS // workers):
                with client.checkout("ONE", wait=None):
                    time.sleep(TASK_S)

    began = time.perf_counter()
    with ThreadPoolExecutor(workers) as pool:
        list(pool.map(work, range(workers)))
    return round(time.perf_counter() - began, 2)


def _exit_s(running: Running, program: str) -> float:
    assert sys.platform != "win32", "freezing the server needs SIGSTOP"
    with PythonProcess(program, running.servername) as child:
        child.wait_for_line("held")
        running.master.process.send_signal(signal.SIGSTOP)
        try:
            began = time.perf_counter()
            child.send_line("")
            child.process.wait(WAIT_TIMEOUT_S)
            return round(time.perf_counter() - began, 2)
        finally:
            running.master.process.send_signal(signal.SIGCONT)
