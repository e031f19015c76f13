"""Test ``palclient exec`` with the signals that batch systems send.

LSF is not available here. According to its documentation, it signals all of a job's processes.
``bkill`` sends SIGINT, SIGTERM and SIGKILL, ten seconds apart. These are preceded by SIGUSR2 at a
run limit, or SIGXCPU at a CPU limit. Suspension uses SIGSTOP and SIGCONT. For real Slurm, see
``test_slurm.py``.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import WAIT_FOR_STDIN_CODE, PythonProcess, wait_until
from tests.system.clusters.recipes import (
    FEATURE,
    THREE_SEAT_TRIAD,
    assert_seats_checked_in,
    assert_seats_expire,
    seats_in_use,
    start_module,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform != "linux", reason="Linux only: the scripts of batch systems"),
    THREE_SEAT_TRIAD,
]

PROGRAM = "import os; print(os.getpid(), flush=True)" + WAIT_FOR_STDIN_CODE
# print() fails in a signal handler that has interrupted another print().
SIGNAL_HANDLERS = """
import os, signal
save = lambda number, frame: os.write(1, f"got {signal.Signals(number).name}\\n".encode())
signal.signal(signal.SIGUSR2, save)
signal.signal(signal.SIGINT, save)
"""


def start_job(triad: FakeTriad, directory: Path, program: str = PROGRAM) -> PythonProcess:
    """Run a program under ``palclient exec``. By default it prints its pid and waits for input."""
    exec_args = ["exec", FEATURE, "--wait", "inf", "--ttl", "1", "--on-loss", "warn", "--"]
    # setsid gives the job a separate process group.
    return start_module(
        triad,
        directory,
        "palclient",
        *exec_args,
        sys.executable,
        "-c",
        program,
        command_prefix=["setsid"],
    )


@pytest.mark.parametrize("signal_name", ["SIGTERM", "SIGINT", "SIGUSR1", "SIGUSR2", "SIGXCPU"])
def test_signal_terminates_job_and_releases_seat(
    signal_name: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """``palclient exec`` reports the signal as a shell would, with exit code 128 + its number."""
    with start_job(triad, tmp_path) as child:
        child.wait_for_line("")  # the job has started
        assert seats_in_use(triad) == 1
        child.process.send_signal(signal.Signals[signal_name])
        assert child.wait_for_exit() == 128 + signal.Signals[signal_name]
        assert_seats_checked_in(triad)


def test_job_keeps_seat_while_handling_warning_signals(triad: FakeTriad, tmp_path: Path) -> None:
    """At a run limit, LSF sends SIGUSR2 and SIGINT before SIGTERM, so the job can save its work."""
    with start_job(triad, tmp_path, SIGNAL_HANDLERS + PROGRAM) as child:
        # The job prints a line once its handlers are installed.
        child.wait_for_line("")
        for signal_name in ("SIGUSR2", "SIGINT"):
            os.killpg(child.pid, signal.Signals[signal_name])
            child.wait_for_line(f"got {signal_name}")
            assert seats_in_use(triad) == 1
        os.killpg(child.pid, signal.SIGTERM)
        assert child.wait_for_exit() == 128 + signal.SIGTERM
        assert_seats_checked_in(triad)


def test_queued_job_starts_when_another_job_exits(triad: FakeTriad, tmp_path: Path) -> None:
    """The pool has three seats. Each job prints a line on start-up, and exits when it reads one."""
    with (
        start_job(triad, tmp_path) as first,
        start_job(triad, tmp_path) as second,
        start_job(triad, tmp_path) as third,
    ):
        for child in (first, second, third):
            child.wait_for_line("")
        with start_job(triad, tmp_path) as fourth:
            wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "the fourth waits")
            first.send_line()
            assert first.wait_for_exit() == 0
            fourth.wait_for_line("")
            assert seats_in_use(triad) == 3
            for child in (second, third, fourth):
                child.send_line()
                assert child.wait_for_exit() == 0


def test_seat_of_killed_job_expires(triad: FakeTriad, tmp_path: Path) -> None:
    """As a last resort, a batch system sends SIGKILL to the job's whole process group."""
    with start_job(triad, tmp_path) as child:
        child.wait_for_line("")
        os.killpg(child.pid, signal.SIGKILL)
        assert_seats_expire(triad)


def test_suspended_job_loses_seat_and_reclaims_it_on_resume(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """A suspended job cannot renew. It prints a line at startup, and exits on reading one."""
    with start_job(triad, tmp_path) as child:
        child.wait_for_line("")
        os.killpg(child.pid, signal.SIGSTOP)
        assert_seats_expire(triad)

        os.killpg(child.pid, signal.SIGCONT)
        wait_until(lambda: seats_in_use(triad) == 1, "the job has a seat again")
        child.send_line()
        assert child.wait_for_exit() == 0
