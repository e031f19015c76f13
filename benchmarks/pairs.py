"""Paired measurements, and the rows of the results table."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
HEADING = f"{'benchmark':<58} {'result':>11} {'reference':>11} {'ratio':>7}  {'target':>10}"


@dataclass(frozen=True, slots=True, kw_only=True)
class TimingRow:
    """A median time in seconds, optionally with a reference time and the median ratio to it."""

    label: str
    time_s: float
    reference_s: float | None = None
    ratio: float | None = None
    target: str = ""

    def format(self) -> str:
        """Format the row for the results table, in milliseconds."""
        reference = "" if self.reference_s is None else f"{self.reference_s * 1000:8.3f} ms"
        ratio = "" if self.ratio is None else f"{self.ratio:.2f}"
        result = f"{self.time_s * 1000:8.3f} ms"
        return f"{self.label:<58} {result} {reference:>11} {ratio:>7}  {self.target:>10}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueRow:
    """A result that is a single value, such as a count, a size or a ratio."""

    label: str
    value: float
    unit: str = ""
    target: str = ""

    def format(self) -> str:
        """Format the row for the results table."""
        result = f"{self.value:>8.7g} {self.unit:<2}"
        return f"{self.label:<58} {result} {'':>11} {'':>7}  {self.target:>10}"


def measure_pairs(
    rounds: int,
    measure: Callable[[], float],
    measure_reference: Callable[[], float],
    *,
    label: str,
    target: str,
) -> TimingRow:
    """Compare two timing functions, alternating which runs first to cancel out order effects."""
    pairs = []
    for number in range(rounds):
        if number % 2:
            reference_s = measure_reference()
            time_s = measure()
        else:
            time_s = measure()
            reference_s = measure_reference()
        pairs.append((time_s, reference_s))
    return summarize_pairs(pairs, label=label, target=target)


def summarize_pairs(pairs: list[tuple[float, float]], *, label: str, target: str) -> TimingRow:
    """Return the median times and the median ratio of (time, reference time) pairs."""
    return TimingRow(
        label=label,
        time_s=statistics.median(time_s for time_s, _ in pairs),
        reference_s=statistics.median(reference_s for _, reference_s in pairs),
        ratio=statistics.median(time_s / reference_s for time_s, reference_s in pairs),
        target=target,
    )


@contextmanager
def null_node(*, ttl_s: int = 180) -> Iterator[int]:
    """Run a stub server with canned responses in a subprocess, and yield its port."""
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.stubs.null_node"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env=os.environ | {"NULL_NODE_TTL_S": str(ttl_s)},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield int(process.stdout.readline().split()[-1])
    finally:
        process.stdin.close()
        process.stdout.close()
        process.wait(10)
