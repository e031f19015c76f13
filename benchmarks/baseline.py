"""Compare this build with an earlier commit: ``make bench BASELINE=COMMIT``.

The BASELINE_PYTHON environment variable is the interpreter that has the earlier build installed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.pairs import TimingRow, measure_pairs, null_node

# For each line on stdin, runs one measurement and prints the CPU time per operation.
WORKER_PROGRAM = """
import sys, time
from palclient import Client, checkout, seat
servers, ini = sys.argv[1:]
by_servers, by_ini = Client(servers), Client(ini=ini)
def repeat(call):
    for _ in range(50):
        call().checkin()
    return 50
def renew():
    before = sum(client.counters.renewals for client in clients)
    time.sleep(1)
    return sum(client.counters.renewals for client in clients) - before
{setup}
for _ in sys.stdin:
    started_at = time.process_time()
    steps = {steps}
    print((time.process_time() - started_at) / steps, flush=True)
"""
HOLD_LEASES = """
clients = [{} for _ in range(20)]
leases = [client.checkout('X') for client in clients]
"""
# Label: (set-up code, measured expression that returns its operation count, TTL in seconds).
CASES = {
    "warm checkout, Client(servers)": ("", "repeat(lambda: by_servers.checkout('X'))", 180),
    "warm checkout, Client(ini=)": ("", "repeat(lambda: by_ini.checkout('X'))", 180),
    "warm checkout(ini=)": ("", "repeat(lambda: checkout('X', ini=ini))", 180),
    "repeated seat(ini=)": ("", "repeat(lambda: seat('X', ini=ini))", 180),
    "renewal, Client(servers)": (HOLD_LEASES.format("Client(servers)"), "renew()", 3),
    "renewal, Client(ini=)": (HOLD_LEASES.format("Client(ini=ini)"), "renew()", 3),
}


def measure_warm_calls(rounds: int) -> Iterator[TimingRow]:
    """Compare the CPU time of warm checkouts and renewals with the baseline build, if any."""
    baseline_python = os.environ.get("BASELINE_PYTHON")
    if not baseline_python:
        return
    for label, (setup, steps, ttl_s) in CASES.items():
        program = WORKER_PROGRAM.format(setup=setup, steps=steps)
        with (
            null_node(ttl_s=ttl_s) as port,
            _start_worker(sys.executable, program, port) as measure_current,
            _start_worker(baseline_python, program, port) as measure_baseline,
        ):
            yield measure_pairs(
                rounds,
                measure_current,
                measure_baseline,
                label=f"{label}, CPU : baseline",
                target="1.03",
            )


@contextmanager
def _start_worker(python: str, program: str, port: int) -> Iterator[Callable[[], float]]:
    """Start a benchmark process. Yield a function that makes it report one CPU time measurement."""
    with tempfile.TemporaryDirectory() as directory:
        servername = f"{port}@127.0.0.1"
        ini = Path(directory, "palclient.ini")
        ini.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
        command = [python, "-P", "-c", program, servername, str(ini)]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as process:

            def measure() -> float:
                assert process.stdout is not None
                print(file=process.stdin, flush=True)
                return float(process.stdout.readline())

            measure()  # Warm up: the first call imports modules and connects.
            yield measure
