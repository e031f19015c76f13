"""This build against an earlier one: ``make bench BASELINE=55a01205``.

The variable BASELINE_PYTHON names the Python in which the earlier build is installed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.pairs import Row, in_turn, null_node

# For each line of its input, it prints the CPU time of one step.
WARM = """
import sys, time
from palclient import Client, checkout, seat
servers, ini = sys.argv[1:]
by_servers, by_ini = Client(servers), Client(ini=ini)
def repeat(call):
    for _ in range(50):
        call().checkin()
    return 50
def renew():
    before = sum(each.counters.renewals for each in clients)
    time.sleep(1)
    return sum(each.counters.renewals for each in clients) - before
{before}
for _ in sys.stdin:
    began = time.process_time()
    steps = {steps}
    print((time.process_time() - began) / steps, flush=True)
"""
HOLD = "clients = [{} for _ in range(20)]; kept = [each.checkout('X') for each in clients]"
# What the program does first, what it measures, and the ttl in seconds.
WARM_STEPS = {
    "warm checkout, Client(servers)": ("", "repeat(lambda: by_servers.checkout('X'))", 180),
    "warm checkout, Client(ini=)": ("", "repeat(lambda: by_ini.checkout('X'))", 180),
    "warm checkout(ini=)": ("", "repeat(lambda: checkout('X', ini=ini))", 180),
    "a further use of seat(ini=)": ("", "repeat(lambda: seat('X', ini=ini))", 180),
    "renewal, Client(servers)": (HOLD.format("Client(servers)"), "renew()", 3),
    "renewal, Client(ini=)": (HOLD.format("Client(ini=ini)"), "renew()", 3),
}


def warm_calls(rounds: int) -> Iterator[Row]:
    """Measure the CPU time of a warm checkout and of a renewal; nothing without a baseline."""
    earlier = os.environ.get("BASELINE_PYTHON")
    if not earlier:
        return
    for what, (before, steps, ttl_s) in WARM_STEPS.items():
        program = WARM.format(before=before, steps=steps)
        with (
            null_node(ttl_s=ttl_s) as port,
            _run_warm(sys.executable, program, port) as ours,
            _run_warm(earlier, program, port) as theirs,
        ):
            yield in_turn(rounds, ours, theirs, what=f"{what}, CPU : the baseline", goal="1.03")


@contextmanager
def _run_warm(python: str, program: str, port: int) -> Iterator[Callable[[], float]]:
    """Start a program of `WARM`, and yield the function that has it measure once."""
    with tempfile.TemporaryDirectory() as folder:
        servername, ini = f"{port}@127.0.0.1", Path(folder, "palclient.ini")
        ini.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
        command = [python, "-P", "-c", program, servername, str(ini)]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as process:

            def measure() -> float:
                assert process.stdout is not None
                print(file=process.stdin, flush=True)
                return float(process.stdout.readline())

            measure()  # the first call imports and connects
            yield measure
