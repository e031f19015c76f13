"""Run client benchmarks in an environment that has only the required packages.

Optional packages skew the comparison: httpx imports rich, click and trio if they are installed.
``make bench`` sets PLAIN_PYTHON to that environment's interpreter, which then runs ``python -m
benchmarks.plain PART ROUNDS``.
"""

from __future__ import annotations

import os
import subprocess
import sys

from benchmarks import warm_checkout
from benchmarks.pairs import ROOT

PARTS = {"warm": warm_checkout.measure_warm_checkouts}


def run_part(name: str, rounds: int) -> None:
    """Run a benchmark in a subprocess without optional packages. It prints its own results."""
    python = os.environ.get("PLAIN_PYTHON") or sys.executable
    subprocess.run([python, "-m", __name__, name, str(rounds)], check=True, cwd=ROOT)


if __name__ == "__main__":
    for row in PARTS[sys.argv[1]](int(sys.argv[2])):
        print(row.format(), flush=True)
