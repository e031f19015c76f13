"""How long a window does not react while its license is taken, kept, lost and returned.

Needs PySide6: ``make test-desktop`` runs it.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from typing import TYPE_CHECKING

from benchmarks.pairs import ROOT, Row

if TYPE_CHECKING:
    from fakeserver import FakeTriad

# With this goal for the longest gap beyond that of a window that has nothing to do.
GOAL = "idle + 50 ms"
# Each is longer than what happens in it.
PHASE_S = 2.0
MOST_ROUNDS = 5

PROGRAM = """
import json, sys, threading, time
sys.path.insert(0, "examples")
from PySide6.QtCore import Qt, QTimer
from PySide6.QtWidgets import QApplication, QMainWindow
import qt

application = QApplication(sys.argv)
idle = QMainWindow()
idle.show()
longest, phase, last, window = {}, "idle", time.perf_counter(), None

def tick():
    global last
    now = time.perf_counter()
    longest[phase] = max(longest.get(phase, 0.0), now - last)
    last = now

def begin():
    global window
    if phase == "start":
        window = qt.Editor()
        window.start(sys.argv[1])
        print("held", flush=True)
    elif phase == "close":
        idle.close()
        window.close()

def read():
    global phase
    for line in sys.stdin:
        phase = line.strip()
        QTimer.singleShot(0, application, begin)

threading.Thread(target=read, daemon=True).start()
timer = QTimer(interval=20, timerType=Qt.TimerType.PreciseTimer)
timer.timeout.connect(tick)
timer.start()
application.exec()
tick()
print(json.dumps(longest), flush=True)
"""


def gaps(rounds: int) -> list[Row]:
    """Measure the longest gap between two events of a 20 ms timer in ``examples/qt.py``."""
    gaps_s: defaultdict[str, list[float]] = defaultdict(list)
    for _ in range(min(rounds, MOST_ROUNDS)):
        for phase, gap_s in _episode().items():
            gaps_s[phase].append(gap_s)
    return [
        Row(
            what=f"longest gap of a window's 20 ms timer: {phase}",
            ours_s=statistics.median(each),
            goal="" if phase == "idle" else GOAL,
        )
        for phase, each in gaps_s.items()
    ]


def _episode() -> dict[str, float]:
    """Return the longest gap of each phase, in seconds."""
    from fakeserver import FakeTriad

    with FakeTriad(features={"SKETCH": 1}) as triad:
        triad.wait_until_serving()
        with subprocess.Popen(
            [sys.executable, "-c", PROGRAM, triad.servername],
            env=os.environ | {"QT_QPA_PLATFORM": "offscreen", "PYTHONPATH": str(ROOT)},
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as program:
            return _play(triad, program)


def _play(triad: FakeTriad, program: subprocess.Popen[str]) -> dict[str, float]:
    """Lead the program through all phases; return the longest gap of each, in seconds."""
    assert program.stdin is not None
    assert program.stdout is not None
    time.sleep(PHASE_S)
    print("start", file=program.stdin, flush=True)
    program.stdout.readline()
    time.sleep(PHASE_S)
    print("failover", file=program.stdin, flush=True)
    triad.primary.kill()
    time.sleep(PHASE_S)
    print("loss", file=program.stdin, flush=True)
    for node in triad.nodes[1:]:
        node.pause()
    time.sleep(PHASE_S)
    print("close", file=program.stdin, flush=True)
    for line in program.stdout:
        if line.startswith("{"):
            longest: dict[str, float] = json.loads(line)
            return longest
    raise RuntimeError("The window ended without its figures.")


def main() -> None:
    """Print the rows."""
    for row in gaps(MOST_ROUNDS):
        print(row.line(), flush=True)


if __name__ == "__main__":
    main()
