"""Run Slurm on one machine, in a folder and on ports of its own.

Its programs must be installed, on Debian by ``apt install slurm-wlm munge``.
"""

from __future__ import annotations

import getpass
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.ports import free_ports
from tests.support.processes.children import clean_environment, wait_until

PROGRAMS = ("munged", "slurmctld", "slurmd")
SEARCHED = os.pathsep.join([os.environ.get("PATH", os.defpath), "/usr/sbin", "/usr/local/sbin"])
IS_INSTALLED = all(shutil.which(each, path=SEARCHED) for each in PROGRAMS)
KILL_WAIT_S = 2
"""Seconds between SIGTERM and SIGKILL. Slurm's default is 30."""

# No cgroups, since containers often have none. Eight processors, so that the license servers and
# not the machine are the limit. The partition "urgent" takes the processors of the other.
CONFIGURATION = """
ClusterName=palclient
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={controller_port}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
SlurmUser={user}
SlurmdUser={user}
AuthType=auth/munge
AuthInfo=socket={folder}/munge.socket
CredType=cred/munge
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=sched_min_interval=0,bf_interval=1
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
KillWait={kill_wait_s}
NodeName=node NodeHostname={host} NodeAddr=127.0.0.1 Port={node_port} CPUs=8
PartitionName=normal Nodes=node Default=YES PriorityTier=1
PartitionName=urgent Nodes=node PriorityTier=2 PreemptMode=OFF
"""


class Slurm:
    """A controller and one node.  Use it as a context manager."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._exits = ExitStack()
        self.environment = {"SLURM_CONF": str(folder / "slurm.conf")}

    def __enter__(self) -> Self:
        folder = self._folder
        for name in ("state", "spool"):
            (folder / name).mkdir()
        key = folder / "munge.key"
        key.write_bytes(os.urandom(128))
        key.chmod(0o600)
        controller_port, node_port = free_ports(2)
        (folder / "slurm.conf").write_text(
            CONFIGURATION.format(
                host=socket.gethostname().partition(".")[0],
                user=getpass.getuser(),
                folder=folder,
                controller_port=controller_port,
                node_port=node_port,
                kill_wait_s=KILL_WAIT_S,
            )
        )
        with self._exits:
            munge = [f"--{name}-file={folder}/munge.{name}" for name in ("key", "pid", "seed")]
            # --force: the folders of pytest may be closed to other users.
            self._start(
                "munged", "--foreground", "--force", f"--socket={folder}/munge.socket", *munge
            )
            wait_until((folder / "munge.socket").exists, "munged listens")
            self._start("slurmctld", "-D")
            self._start("slurmd", "-D", "-N", "node")
            wait_until(lambda: "idle" in self.run("sinfo", "-h", "-o", "%T"), "the node is ready")
            self._exits = self._exits.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.run("scancel", "--signal=KILL", "--full", f"--user={getpass.getuser()}")
        self._exits.close()

    def run(self, *command: str, environment: Mapping[str, str] | None = None) -> str:
        """Run a program of Slurm, and return its output."""
        return subprocess.run(
            command,
            cwd=self._folder,
            env=clean_environment(self.environment | dict(environment or {})),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            timeout=30,
            check=False,
        ).stdout

    def submit(self, *arguments: str, environment: Mapping[str, str]) -> str:
        """Submit a batch script, and return the id of the job."""
        return self.run("sbatch", "--parsable", *arguments, environment=environment).strip()

    def job(self, job_id: str) -> dict[str, str]:
        """Return what the controller tells about a job, or an element of an array."""
        return dict(re.findall(r"(\S+?)=(\S*)", self.run("scontrol", "show", "job", job_id)))

    def wait_ended(self, job_id: str, state: str) -> str:
        """Wait until a job is in this state, and return its exit code and signal."""
        wait_until(lambda: self.job(job_id).get("JobState") == state, f"the job is {state}")
        return self.job(job_id)["ExitCode"]

    def _start(self, program: str, *arguments: str) -> None:
        path = shutil.which(program, path=SEARCHED)
        assert path is not None
        log = self._exits.enter_context((self._folder / f"{program}.log").open("wb"))
        process = subprocess.Popen(
            [path, *arguments], env=clean_environment(self.environment), stdout=log, stderr=log
        )
        self._exits.callback(end, process)


def end(process: subprocess.Popen[bytes]) -> None:
    """Terminate a program, and kill it if that takes more than 10 s."""
    process.terminate()
    try:
        process.wait(10)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
