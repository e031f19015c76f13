"""This build against an earlier one: ``make bench BASELINE=87c3004``.

The variable BASELINE_PYTHON names the Python in which the earlier build is installed. Linux only.
"""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from itertools import islice
from pathlib import Path

from tests.bench import cold, load
from tests.bench.pairs import Row, in_turn

CONNECTIONS = 16
CHECKOUTS = 200  # on each: earlier builds hold no more than some thousand seats
TRIAD = f"""
from fakeserver import FakeTriad
with FakeTriad(features={{"X": {CONNECTIONS * CHECKOUTS}}}, heartbeat_s=1.0, ttl_s=600) as triad:
    master = triad.wait_until_serving(30)
    print(master.port, master.pid, flush=True)
    open(0).read()
"""


def builds(rounds: int) -> list[Row]:
    """Measure the CPU time of a cold process and of a master; nothing without a baseline."""
    earlier = os.environ.get("BASELINE_PYTHON")
    if not earlier:
        return []
    with cold.programs() as (program, _):
        return [
            in_turn(
                rounds,
                partial(measure, sys.executable),
                partial(measure, earlier),
                what=f"{what} : the baseline",
                goal=goal,
            )
            for what, measure, goal in (
                ("cold process, CPU", partial(_process_s, program), "0.55"),
                ("master's CPU for a checkout, 16 connections", _master_s, "0.5"),
            )
        ]


def _process_s(program: str, python: str) -> float:
    # -P: not the packages of the current folder.
    pid = os.posix_spawn(python, [python, "-P", "-c", program], os.environ)
    _, status, used = os.wait4(pid, 0)
    if status:
        raise RuntimeError(f"the checkout failed with {python}")
    return used.ru_utime + used.ru_stime


def _master_s(python: str) -> float:
    with subprocess.Popen(
        [python, "-c", TRIAD],
        cwd=Path(python).parent,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        port, pid = map(int, process.stdout.readline().split())
        clients = [islice(load.checkouts(number), CHECKOUTS) for number in range(CONNECTIONS)]
        before_s = _running_s(pid)
        answered = sum(1 for _ in load.answers(port, clients))
        return (_running_s(pid) - before_s) / answered


def _running_s(pid: int) -> float:
    return int(Path(f"/proc/{pid}/schedstat").read_bytes().split()[0]) / 1e9
