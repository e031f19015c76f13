"""Measure two things in turn."""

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
HEADING = f"{'what':<58} {'ours':>11} {'other':>11} {'ratio':>7}  {'goal':>10}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A line of the table: two median times in seconds, their median ratio, and its goal.

    A single time has no ``other``.
    """

    what: str
    ours_s: float
    other_s: float | None = None
    ratio: float | None = None
    goal: str = ""

    def line(self) -> str:
        """Return the line as text."""
        other = "" if self.other_s is None else f"{self.other_s * 1000:8.3f} ms"
        ratio = "" if self.ratio is None else f"{self.ratio:.2f}"
        return (
            f"{self.what:<58} {self.ours_s * 1000:8.3f} ms {other:>11} {ratio:>7}  {self.goal:>10}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """A line of the table for a count, a size or a share."""

    what: str
    ours: float
    unit: str = ""
    goal: str = ""

    def line(self) -> str:
        """Return the line as text, under the same headings."""
        return f"{self.what:<58} {self.ours:>8.7g} {self.unit:<2} {'':>11} {'':>7}  {self.goal:>10}"


def in_turn(
    rounds: int, ours: Callable[[], float], other: Callable[[], float], *, what: str, goal: str
) -> Row:
    """Measure in the order A B B A A B ..., so that each is first as often as second."""
    pairs = []
    for number in range(rounds):
        if number % 2:
            b = other()
            a = ours()
        else:
            a = ours()
            b = other()
        pairs.append((a, b))
    return row_of(pairs, what=what, goal=goal)


def row_of(pairs: list[tuple[float, float]], *, what: str, goal: str) -> Row:
    """Return the row of pairs that were measured in turn."""
    return Row(
        what=what,
        ours_s=statistics.median(a for a, _ in pairs),
        other_s=statistics.median(b for _, b in pairs),
        ratio=statistics.median(a / b for a, b in pairs),
        goal=goal,
    )


@contextmanager
def null_node(*, ttl_s: int = 180) -> Iterator[int]:
    """Run a canned server in a process of its own; yield its port."""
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
