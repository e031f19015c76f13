"""The recipe for Slurm, run by Slurm itself on this machine."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import wait_until
from tests.system.clusters.recipes import PAGE, TRIAD, check_ending, in_use
from tests.system.clusters.slurm import IS_INSTALLED, Slurm
from tools.markdown import blocks

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(not IS_INSTALLED, reason="needs slurmctld, slurmd and munged"),
    TRIAD,
]

# The simulation of the recipe. It ends with 0 when there is a file "go", and with 3 after a signal.
SIMULATE = f"""#!{sys.executable}
import os, signal, sys
signals = {{signal.SIGTERM, signal.SIGUSR1}}
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print("started", flush=True)
while not os.path.exists("go"):
    if received := signal.sigtimedwait(signals, 0.05):
        print("got", signal.Signals(received.si_signo).name, flush=True)
        if "IS_STUBBORN" not in os.environ:
            sys.exit(3)
"""


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    """Start Slurm once."""
    with Slurm(tmp_path_factory.mktemp("slurm")) as slurm:
        yield slurm


class Job:
    """The recipe of the page, submitted in a folder of its own."""

    def __init__(
        self,
        slurm: Slurm,
        triad: FakeTriad,
        folder: Path,
        *arguments: str,
        is_step: bool = False,
        **environment: str,
    ) -> None:
        self._slurm, self._folder = slurm, folder
        (script,) = (each.text for each in blocks(PAGE) if "#SBATCH" in each.text)
        if is_step:
            script = script.replace("exec palclient", "srun palclient")
        # The shortest ttl, so that the tests need not wait.
        (folder / "job.sh").write_text(script.replace("--ttl 30", "--ttl 1"))
        (folder / "simulate").write_text(SIMULATE)
        (folder / "simulate").chmod(0o700)
        # Options on the command line take precedence over those in the script.
        self.id = slurm.submit(
            f"--chdir={folder}",
            "--output=%a.out",
            *arguments,
            str(folder / "job.sh"),
            environment={
                "PALCLIENT_SERVERNAME": triad.servername,
                "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
                **environment,
            },
        )

    def said(self, element: int = 1) -> str:
        """Return what an element of the array has printed."""
        path = self._folder / f"{element}.out"
        return path.read_text() if path.exists() else ""

    def wait_started(self, element: int = 1) -> None:
        """Wait until the simulation runs."""
        wait_until(lambda: "started" in self.said(element), "the simulation runs")

    def wait_ended(self, state: str, element: int = 1) -> str:
        """Wait until an element of the array is in this state, and return its exit code."""
        return self._slurm.wait_ended(f"{self.id}_{element}", state)

    def go(self) -> None:
        """Let the simulations end."""
        (self._folder / "go").touch()


def test_each_element_of_an_array_has_a_seat_of_its_own(
    slurm: Slurm, triad: FakeTriad, tmp_path: Path
) -> None:
    """Two of five wait in the queue of the license servers."""
    job = Job(slurm, triad, tmp_path, "--array=1-5")
    wait_until(lambda: triad.usage()["features"][0]["queued"] == 2, "two of them wait")
    assert in_use(triad) == 3
    job.go()
    assert [job.wait_ended("COMPLETED", element) for element in range(1, 6)] == ["0:0"] * 5
    assert in_use(triad) == 0


def test_a_cancelled_job(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """``scancel`` sends SIGTERM to all processes of the job."""
    job = Job(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scancel", job.id)
    job.wait_ended("CANCELLED")
    assert "got SIGTERM" in job.said()
    check_ending(triad, "`palclient exec`", "SIGTERM or another signal that can be caught")


def test_a_cancelled_job_that_does_not_end(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """Slurm kills all its processes after ``KillWait``."""
    job = Job(slurm, triad, tmp_path, "--array=1", IS_STUBBORN="1")
    job.wait_started()
    slurm.run("scancel", job.id)
    job.wait_ended("CANCELLED")
    check_ending(triad, "`palclient exec`", "SIGKILL, or the machine fails")


def test_a_job_that_makes_way(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """It returns its seat, and takes another one when it runs again."""
    job = Job(slurm, triad, tmp_path, "--array=1", "--requeue")
    job.wait_started()
    urgent = slurm.submit(
        "--partition=urgent", "--ntasks=8", f"--chdir={tmp_path}", "--wrap=exit 5", environment={}
    )
    assert slurm.wait_ended(urgent, "FAILED") == "5:0"
    assert slurm.job(job.id)["Restarts"] == "1"
    check_ending(triad, "`palclient exec`", "SIGTERM or another signal that can be caught")
    # Slurm would wait for two minutes.
    slurm.run("scontrol", "update", f"JobId={job.id}", "StartTime=now")
    wait_until(lambda: in_use(triad) == 1, "it has a seat again")
    job.go()
    assert job.wait_ended("COMPLETED") == "0:0"


def test_a_signal_before_the_time_limit(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """``scancel --batch`` sends it as ``--signal=B:`` does, without the wait for a time limit."""
    job = Job(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scancel", "--batch", "--signal=USR1", job.id)
    assert job.wait_ended("FAILED") == "3:0"
    assert "got SIGUSR1" in job.said()
    assert in_use(triad) == 0


def test_a_suspended_job(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """With ``--on-loss stop`` it ends when it resumes."""
    job = Job(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scontrol", "suspend", job.id)
    check_ending(triad, "`palclient exec`", "the job is suspended (SIGSTOP)")
    slurm.run("scontrol", "resume", job.id)
    assert job.wait_ended("FAILED") == "1:0"


def test_the_steps_of_a_job(slurm: Slurm, triad: FakeTriad, tmp_path: Path) -> None:
    """``srun`` gives each task of a step a seat, and returns the highest exit code."""
    job = Job(slurm, triad, tmp_path, "--array=1", "--ntasks=2", is_step=True)
    wait_until(lambda: job.said().count("started") == 2, "both tasks run")
    assert in_use(triad) == 2
    slurm.run("scancel", "--signal=USR1", job.id)
    assert job.wait_ended("FAILED") == "3:0"
    assert in_use(triad) == 0
