"""``palclient exec`` under the signals that batch systems send.

LSF cannot run here. By its documentation it signals all processes of a job: by SIGINT, SIGTERM and
SIGKILL, ten seconds apart (``bkill``); before them by SIGUSR2 at a run limit, or SIGXCPU at a CPU
limit; by SIGSTOP and SIGCONT to suspend it. Slurm itself runs in ``test_slurm.py``.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import WAIT_FOR_STDIN_CODE, PythonProcess, wait_until
from tests.system.clusters.recipes import FEATURE, TRIAD, check_ending, in_use, start

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform != "linux", reason="Linux only: the scripts of batch systems"),
    TRIAD,
]

PROGRAM = "import os; print(os.getpid(), flush=True)" + WAIT_FOR_STDIN_CODE
# print() fails in a signal handler that has interrupted another print().
SAVING = """
import os, signal
save = lambda number, frame: os.write(1, f"got {signal.Signals(number).name}\\n".encode())
signal.signal(signal.SIGUSR2, save)
signal.signal(signal.SIGINT, save)
"""


def job(triad: FakeTriad, folder: Path, program: str = PROGRAM) -> PythonProcess:
    """Return a job as on the page, with a program that runs until it gets a line."""
    own = ["exec", FEATURE, "--wait", "inf", "--ttl", "1", "--on-loss", "warn", "--"]
    # The job has a process group of its own.
    return start(
        triad, folder, "palclient", *own, sys.executable, "-c", program, command_prefix=["setsid"]
    )


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT", "SIGUSR1", "SIGUSR2", "SIGXCPU"])
def test_a_signal_ends_the_job_and_returns_its_seat(
    name: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """The batch system gets the exit code that a shell would give it."""
    with job(triad, tmp_path) as child:
        child.wait_for_line("")
        assert in_use(triad) == 1
        child.process.send_signal(signal.Signals[name])
        # Python itself ends with 130 or -2 after SIGINT.
        assert child.wait_for_exit() == 128 + signal.Signals[name]
        check_ending(triad, "`palclient exec`", "SIGTERM or another signal that can be caught")


def test_a_job_reaches_its_run_limit(triad: FakeTriad, tmp_path: Path) -> None:
    """The program can save its results after the first signals of LSF, and keeps its seat."""
    with job(triad, tmp_path, SAVING + PROGRAM) as child:
        child.wait_for_line("")
        for name in ("SIGUSR2", "SIGINT"):
            os.killpg(child.pid, signal.Signals[name])
            child.wait_for_line(f"got {name}")
            assert in_use(triad) == 1
        os.killpg(child.pid, signal.SIGTERM)
        assert child.wait_for_exit() == 128 + signal.SIGTERM
        check_ending(triad, "`palclient exec`", "SIGTERM or another signal that can be caught")


def test_each_element_of_an_array_has_a_seat_of_its_own(triad: FakeTriad, tmp_path: Path) -> None:
    """The fourth of three waits until one of the others has ended."""
    with (
        job(triad, tmp_path) as first,
        job(triad, tmp_path) as second,
        job(triad, tmp_path) as third,
    ):
        for child in (first, second, third):
            child.wait_for_line("")
        with job(triad, tmp_path) as fourth:
            wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "the fourth waits")
            first.send_line()
            assert first.wait_for_exit() == 0
            fourth.wait_for_line("")
            assert in_use(triad) == 3
            for child in (second, third, fourth):
                child.send_line()
                assert child.wait_for_exit() == 0


def test_a_killed_job(triad: FakeTriad, tmp_path: Path) -> None:
    """A batch system kills all processes of a job, at last by SIGKILL."""
    with job(triad, tmp_path) as child:
        child.wait_for_line("")
        os.killpg(child.pid, signal.SIGKILL)
        check_ending(triad, "`palclient exec`", "SIGKILL, or the machine fails")


def test_a_suspended_job(triad: FakeTriad, tmp_path: Path) -> None:
    """Others can have its seat; when it resumes it takes one again."""
    with job(triad, tmp_path) as child:
        child.wait_for_line("")
        os.killpg(child.pid, signal.SIGSTOP)
        check_ending(triad, "`palclient exec`", "the job is suspended (SIGSTOP)")
        os.killpg(child.pid, signal.SIGCONT)
        wait_until(lambda: in_use(triad) == 1, "the job has a seat again")
        child.send_line()
        assert child.wait_for_exit() == 0
