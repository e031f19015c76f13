"""Measure how long a Qt window freezes during checkout, failover, lease loss and check-in.

Requires PySide6. ``make test-client`` runs it.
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

from benchmarks.pairs import ROOT, TimingRow

if TYPE_CHECKING:
    from fakeserver import FakeTriad

# The longest acceptable gap between timer events, relative to an idle window.
TARGET = "idle + 50 ms"
# Long enough for the events of any phase to complete.
PHASE_S = 2.0
MAX_ROUNDS = 5

PROGRAM = """
import json, sys, threading, time
sys.path.insert(0, "examples")
from PySide6.QtCore import Qt, QTimer
from PySide6.QtWidgets import QApplication, QMainWindow
import qt

application = QApplication(sys.argv)
idle = QMainWindow()
idle.show()
longest_gaps_s = {}
phase = "idle"
last_tick_at = time.perf_counter()
window = None

def tick():
    global last_tick_at
    now = time.perf_counter()
    longest_gaps_s[phase] = max(longest_gaps_s.get(phase, 0.0), now - last_tick_at)
    last_tick_at = now

def enter_phase():
    global window
    if phase == "start":
        window = qt.Editor()
        window.start(sys.argv[1])
        print("held", flush=True)
    elif phase == "close":
        idle.close()
        window.close()

def read_phases():
    global phase
    for line in sys.stdin:
        phase = line.strip()
        QTimer.singleShot(0, application, enter_phase)

threading.Thread(target=read_phases, daemon=True).start()
timer = QTimer(interval=20, timerType=Qt.TimerType.PreciseTimer)
timer.timeout.connect(tick)
timer.start()
application.exec()
tick()
print(json.dumps(longest_gaps_s), flush=True)
"""


def measure_timer_gaps(rounds: int) -> list[TimingRow]:
    """Measure the longest gap between two events of a 20 ms timer in ``examples/qt.py``."""
    gaps_s: defaultdict[str, list[float]] = defaultdict(list)
    for _ in range(min(rounds, MAX_ROUNDS)):
        for phase, gap_s in _run_episode().items():
            gaps_s[phase].append(gap_s)
    return [
        TimingRow(
            label=f"longest gap of a window's 20 ms timer: {phase}",
            time_s=statistics.median(samples),
            target="" if phase == "idle" else TARGET,
        )
        for phase, samples in gaps_s.items()
    ]


def _run_episode() -> dict[str, float]:
    """Run the Qt example against a fake triad, and return each phase's longest UI freeze."""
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
        ) as process:
            return _run_phases(triad, process)


def _run_phases(triad: FakeTriad, process: subprocess.Popen[str]) -> dict[str, float]:
    """Drive the window through all phases, and return each phase's longest UI freeze in seconds."""
    assert process.stdin is not None
    assert process.stdout is not None

    # The process begins in the idle phase. Each line on its stdin names the next phase.
    time.sleep(PHASE_S)
    print("start", file=process.stdin, flush=True)
    process.stdout.readline()  # Wait until the editor window has started.
    time.sleep(PHASE_S)

    print("failover", file=process.stdin, flush=True)
    triad.primary.kill()
    time.sleep(PHASE_S)

    # Freeze the two remaining servers, so that the lease is lost.
    print("loss", file=process.stdin, flush=True)
    for node in triad.nodes[1:]:
        node.pause()
    time.sleep(PHASE_S)

    # On exit, the process prints its results as a JSON object.
    print("close", file=process.stdin, flush=True)
    for line in process.stdout:
        if line.startswith("{"):
            longest_gaps_s: dict[str, float] = json.loads(line)
            return longest_gaps_s
    raise RuntimeError("The window process exited without printing its results.")


def main() -> None:
    """Run the benchmark, and print the results."""
    for row in measure_timer_gaps(MAX_ROUNDS):
        print(row.format(), flush=True)


if __name__ == "__main__":
    main()
