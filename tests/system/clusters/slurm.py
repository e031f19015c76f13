"""Run a private single-node Slurm cluster.

Slurm must be installed, on Debian with ``apt install slurm-wlm munge``.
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

DAEMONS = ("munged", "slurmctld", "slurmd")
SEARCH_PATH = os.pathsep.join([os.environ.get("PATH", os.defpath), "/usr/sbin", "/usr/local/sbin"])
IS_INSTALLED = all(shutil.which(daemon, path=SEARCH_PATH) for daemon in DAEMONS)
KILL_WAIT_S = 2
"""Seconds between SIGTERM and SIGKILL. Slurm's default is 30."""

# No cgroups, since containers often have none. Eight CPUs, so that jobs are limited by seats and
# not by the machine. Jobs in the "urgent" partition preempt the others. Without EnableIPv6, Slurm
# cannot resolve any address in a network namespace that has only a loopback interface.
CONFIGURATION = """
ClusterName=palclient
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={controller_port}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny,EnableIPv6
SlurmUser={user}
SlurmdUser={user}
AuthType=auth/munge
AuthInfo=socket={directory}/munge.socket
CredType=cred/munge
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd.pid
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


class SlurmCluster:
    """A context manager that runs a Slurm controller and one compute node."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._exit_stack = ExitStack()
        self.environment = {"SLURM_CONF": str(directory / "slurm.conf")}

    def __enter__(self) -> Self:
        """Write the configuration, start munge and the Slurm daemons, and wait for the node."""
        directory = self._directory
        for name in ("state", "spool"):
            (directory / name).mkdir()
        key = directory / "munge.key"
        key.write_bytes(os.urandom(128))
        key.chmod(0o600)
        controller_port, node_port = free_ports(2)
        (directory / "slurm.conf").write_text(
            CONFIGURATION.format(
                host=socket.gethostname().partition(".")[0],
                user=getpass.getuser(),
                directory=directory,
                controller_port=controller_port,
                node_port=node_port,
                kill_wait_s=KILL_WAIT_S,
            )
        )
        with self._exit_stack:
            munge_options = [
                f"--{name}-file={directory}/munge.{name}" for name in ("key", "pid", "seed")
            ]
            # --force: other users may have no access to pytest's directories.
            self._start_daemon(
                "munged",
                "--foreground",
                "--force",
                f"--socket={directory}/munge.socket",
                *munge_options,
            )
            wait_until((directory / "munge.socket").exists, "munged listens")
            self._start_daemon("slurmctld", "-D")
            self._start_daemon("slurmd", "-D", "-N", "node")
            wait_until(lambda: "idle" in self.run("sinfo", "-h", "-o", "%T"), "the node is ready")
            self._exit_stack = self._exit_stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.run("scancel", "--signal=KILL", "--full", f"--user={getpass.getuser()}")
        self._exit_stack.close()

    def run(self, *command: str, environment: Mapping[str, str] | None = None) -> str:
        """Run a Slurm command against this cluster, and return its output."""
        return subprocess.run(
            command,
            cwd=self._directory,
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

    def job_info(self, job_id: str) -> dict[str, str]:
        """Return the ``scontrol show job`` fields of a job or array element."""
        return dict(re.findall(r"(\S+?)=(\S*)", self.run("scontrol", "show", "job", job_id)))

    def wait_for_state(self, job_id: str, state: str) -> str:
        """Wait until a job reaches a state, and return its "exit code:signal"."""
        wait_until(lambda: self.job_info(job_id).get("JobState") == state, f"the job is {state}")
        return self.job_info(job_id)["ExitCode"]

    def _start_daemon(self, daemon: str, *arguments: str) -> None:
        path = shutil.which(daemon, path=SEARCH_PATH)
        assert path is not None
        log = self._exit_stack.enter_context((self._directory / f"{daemon}.log").open("wb"))
        process = subprocess.Popen(
            [path, *arguments], env=clean_environment(self.environment), stdout=log, stderr=log
        )
        self._exit_stack.callback(stop_process, process)


def stop_process(process: subprocess.Popen[bytes]) -> None:
    """Terminate a process, and kill it if that takes more than 10 s."""
    process.terminate()
    try:
        process.wait(10)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
