"""Run the documented Slurm recipe on a real single-node Slurm cluster."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import wait_until
from tests.support.processes.scripts import write_python_executable
from tests.system.clusters.recipes import (
    GUIDE_PATH,
    THREE_SEAT_TRIAD,
    assert_seats_checked_in,
    assert_seats_expire,
    seats_in_use,
)
from tests.system.clusters.slurm import IS_INSTALLED, SlurmCluster
from tools.markdown import blocks

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(not IS_INSTALLED, reason="needs slurmctld, slurmd and munged"),
    THREE_SEAT_TRIAD,
]

# The recipe's application. It exits with 0 once the file "go" exists, or with 3 after a signal.
APPLICATION = """
import os, signal, sys
signals = {signal.SIGTERM, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print("started", flush=True)
while not os.path.exists("go"):
    if received := signal.sigtimedwait(signals, 0.05):
        print("got", signal.Signals(received.si_signo).name, flush=True)
        if "IS_STUBBORN" not in os.environ:
            sys.exit(3)
"""


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SlurmCluster]:
    """Yield a running Slurm cluster that the module's tests share."""
    with SlurmCluster(tmp_path_factory.mktemp("slurm")) as slurm:
        yield slurm


class SlurmJob:
    """A submitted job that runs the batch script from the cluster guide."""

    def __init__(
        self,
        slurm: SlurmCluster,
        triad: FakeTriad,
        directory: Path,
        *arguments: str,
        use_srun: bool = False,
        **environment: str,
    ) -> None:
        """Write the documented batch script and a stub application, and submit them with sbatch."""
        self._slurm = slurm
        self._directory = directory
        (script,) = (block.text for block in blocks(GUIDE_PATH) if "#SBATCH" in block.text)
        if use_srun:
            script = script.replace("exec palclient", "srun palclient")
        # Use the shortest TTL, so that seats expire quickly.
        (directory / "job.sh").write_text(script.replace(" -- ", " --ttl 1 -- "))
        write_python_executable(directory / "simulate", APPLICATION)
        # Options on the command line take precedence over those in the script.
        self.id = slurm.submit(
            f"--chdir={directory}",
            "--output=%a.out",
            *arguments,
            str(directory / "job.sh"),
            environment={
                "PALCLIENT_SERVERNAME": triad.servername,
                "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
                **environment,
            },
        )

    def output(self, element: int = 1) -> str:
        """Return what an element of the job array has printed so far."""
        path = self._directory / f"{element}.out"
        return path.read_text() if path.exists() else ""

    def wait_started(self, element: int = 1) -> None:
        """Wait until the job's application is running."""
        wait_until(lambda: "started" in self.output(element), "the simulation runs")

    def wait_for_state(self, state: str, element: int = 1) -> str:
        """Wait until an array element reaches a state, and return its "exit code:signal"."""
        return self._slurm.wait_for_state(f"{self.id}_{element}", state)

    def finish(self) -> None:
        """Make the job's applications exit successfully, by creating the file they poll for."""
        (self._directory / "go").touch()


def test_array_elements_queue_for_seats_and_all_complete(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    """Five array elements compete for three seats."""
    job = SlurmJob(slurm, triad, tmp_path, "--array=1-5")
    wait_until(lambda: triad.usage()["features"][0]["queued"] == 2, "two of them wait")
    assert seats_in_use(triad) == 3
    job.finish()
    # Slurm reports "exit code:signal".
    assert [job.wait_for_state("COMPLETED", element) for element in range(1, 6)] == ["0:0"] * 5
    assert seats_in_use(triad) == 0


def test_cancelled_job_releases_seat(slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path) -> None:
    """``scancel`` sends SIGTERM to all processes of the job."""
    job = SlurmJob(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scancel", job.id)
    job.wait_for_state("CANCELLED")
    assert "got SIGTERM" in job.output()
    assert_seats_checked_in(triad)


def test_seat_expires_when_cancelled_job_ignores_sigterm(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    """Slurm sends SIGKILL to all of the job's processes after ``KillWait``."""
    job = SlurmJob(slurm, triad, tmp_path, "--array=1", IS_STUBBORN="1")
    job.wait_started()
    slurm.run("scancel", job.id)
    job.wait_for_state("CANCELLED")
    assert_seats_expire(triad)


def test_preempted_job_releases_seat_and_gets_another_when_requeued(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    job = SlurmJob(slurm, triad, tmp_path, "--array=1", "--requeue")
    job.wait_started()
    # A higher-priority job that needs all eight CPUs preempts the first. Its arbitrary exit
    # code, 5, shows that it ran.
    urgent_job_id = slurm.submit(
        "--partition=urgent", "--ntasks=8", f"--chdir={tmp_path}", "--wrap=exit 5", environment={}
    )
    assert slurm.wait_for_state(urgent_job_id, "FAILED") == "5:0"
    assert slurm.job_info(job.id)["Restarts"] == "1"
    assert_seats_checked_in(triad)

    # Skip the two minutes that Slurm waits before restarting a job.
    slurm.run("scontrol", "update", f"JobId={job.id}", "StartTime=now")
    wait_until(lambda: seats_in_use(triad) == 1, "it has a seat again")
    job.finish()
    assert job.wait_for_state("COMPLETED") == "0:0"


def test_time_limit_warning_signal_reaches_application(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    """``scancel --batch`` delivers the signal as ``--signal=B:`` would before a time limit."""
    job = SlurmJob(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scancel", "--batch", "--signal=USR1", job.id)
    # The application exits with 3 after a signal.
    assert job.wait_for_state("FAILED") == "3:0"
    assert "got SIGUSR1" in job.output()
    assert seats_in_use(triad) == 0


def test_suspended_job_loses_seat_and_fails_on_resume(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    """The batch script uses ``--on-loss stop``, so the job must not continue without its seat."""
    job = SlurmJob(slurm, triad, tmp_path, "--array=1")
    job.wait_started()
    slurm.run("scontrol", "suspend", job.id)
    assert_seats_expire(triad)
    slurm.run("scontrol", "resume", job.id)
    # Slurm reports "exit code:signal".
    assert job.wait_for_state("FAILED") == "1:0"


def test_each_srun_task_holds_separate_seat(
    slurm: SlurmCluster, triad: FakeTriad, tmp_path: Path
) -> None:
    job = SlurmJob(slurm, triad, tmp_path, "--array=1", "--ntasks=2", use_srun=True)
    wait_until(lambda: job.output().count("started") == 2, "both tasks run")
    assert seats_in_use(triad) == 2
    slurm.run("scancel", "--signal=USR1", job.id)
    # Each task exits with 3 after a signal, and srun reports the highest exit code.
    assert job.wait_for_state("FAILED") == "3:0"
    assert seats_in_use(triad) == 0
