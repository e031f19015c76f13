"""A real etcd cluster on the loopback interface."""

import os
import random
import shutil
import signal
import socket
import subprocess
import time
from base64 import b64encode
from contextlib import suppress
from functools import partial
from itertools import count, islice

import httpx

from palserver.triad.etcd.member_config import ELECTION_TIMEOUT_MS
from tests.support.processes.children import ROOT, clean_environment, wait_until

HOST = "127.0.0.1"
PATH = os.pathsep.join([os.environ.get("PATH", ""), str(ROOT / "build" / "etcd" / "bin")])
ETCD = shutil.which(os.environ.get("ETCD", "etcd"), path=PATH)
WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []

# Each worker of pytest has ports of its own, or it could take that of another's stopped server.
# TEST_PORTS does the same for pytest runs that overlap.
_LOWEST, _END = map(int, os.environ.get("TEST_PORTS", "10000-25000").split("-"))
_SHARE = (_END - _LOWEST) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_FIRST = _LOWEST + _SHARE * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_ports = count(_FIRST + random.SystemRandom().randrange(_SHARE // 2))


def free_port():
    """Return a port below those of outgoing connections, so that it is free for a restart too."""
    for port in islice(_ports, 1_000):
        with socket.socket() as trial, suppress(OSError):
            trial.bind((HOST, port))
            return port
    raise AssertionError("no port is free")


def encoded(text):
    """Return a key or value as the gateway wants it."""
    return b64encode(text.encode()).decode()


class Program:
    """A process that can be killed, frozen and started again. Its output is in ``said``."""

    def __init__(self, command, folder):
        self.command = command
        self.folder = folder
        self.environment = {}
        self.process = None
        self.is_frozen = False
        folder.mkdir(parents=True, exist_ok=True)

    @property
    def is_running(self):
        """Whether there is a process, even a frozen one."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self):
        """None while it is down."""
        return self.process.pid if self.is_running else None

    @property
    def said(self):
        """The output of all its runs."""
        return (self.folder / "said.txt").read_text("utf-8")

    def restart(self):
        """Start it, without waiting."""
        self.kill()
        with open(self.folder / "said.txt", "ab") as said:
            self.process = subprocess.Popen(
                [*WITH_PARENT, *map(str, self.command)],
                cwd=self.folder,
                env=clean_environment(self.environment),
                stdin=subprocess.DEVNULL,
                stdout=said,
                stderr=said,
            )

    def kill(self):
        """Send SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait(30)
        self.is_frozen = False

    def stop(self):
        """Send SIGTERM, and wait for the end."""
        self.process.terminate()
        self.process.wait(30)

    def pause(self):
        """Send SIGSTOP."""
        self.process.send_signal(signal.SIGSTOP)
        self.is_frozen = True

    def resume(self):
        """Send SIGCONT."""
        self.process.send_signal(signal.SIGCONT)
        self.is_frozen = False


class Cluster:
    """The members ``etcd0``, ``etcd1`` and so on; they talk through ``relays``, if given."""

    def __init__(self, folder, size=3, *, election_ms=ELECTION_TIMEOUT_MS, relays=None, flags=()):
        self.ports = [free_port() for _ in range(size)]
        self.urls = [f"http://{HOST}:{port}" for port in self.ports]
        self.relays = relays
        self._http = httpx.Client(trust_env=False, verify=False, timeout=10)  # noqa: S501 - no TLS
        inner = {f"etcd{number}": free_port() for number in range(size)}
        peers = {
            name: f"http://{HOST}:{relays.add(port, name) if relays else port}"
            for name, port in inner.items()
        }
        everyone = ",".join(f"{name}={url}" for name, url in peers.items())
        self.members, self._identities = [], []
        for name, url in zip(inner, self.urls, strict=True):
            identity = [f"--name={name}", "--data-dir=data", f"--initial-cluster={everyone}"]
            identity += [f"--initial-advertise-peer-urls={peers[name]}"]
            command = [ETCD, *identity, f"--listen-peer-urls=http://{HOST}:{inner[name]}"]
            command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
            command += [f"--election-timeout={election_ms}", "--pre-vote", "--logger=zap"]
            command += [f"--heartbeat-interval={election_ms // 10}", "--log-level=error", *flags]
            self.members.append(Program(command, folder / name))
            self._identities.append(identity)

    def __enter__(self):
        self.heal()
        return self

    def __exit__(self, *_error):
        self._http.close()
        self.erase()

    def heal(self):
        """End all faults, and wait until each member serves."""
        if self.relays:
            self.relays.cut, self.relays.delay_s = set(), 0.0
        for member in self.members:
            member.resume() if member.is_running else member.restart()
        for number in range(len(self.members)):
            wait_until(partial(self._serves, number), "etcd serves")

    def _serves(self, member):
        if "header" in self.ask("kv/range", member, key="AA=="):
            return True
        time.sleep(0.1)
        return False

    def ask(self, path, member=0, **body):
        """Return the answer of a member; nothing without one."""
        try:
            return self._http.post(f"{self.urls[member]}/v3/{path}", json=body).json()
        except httpx.HTTPError:
            return {}

    def leader(self):
        """Return the number of the leader. All members must run."""
        found = []

        def is_found():
            for number in range(len(self.members)):
                status = self.ask("maintenance/status", number)
                if "leader" in status and status["leader"] == status["header"]["member_id"]:
                    found.append(number)
            return bool(found)

        wait_until(is_found, "etcd has a leader")
        return found[0]

    def control(self, *words, program="etcdctl", folder=None):
        """Run etcdctl."""
        endpoint = [f"--endpoints={self.urls[0]}"] if program == "etcdctl" else []
        command = [shutil.which(program, path=PATH), *endpoint, *map(str, words)]
        subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=60)

    def erase(self):
        """Kill all members, and delete their data."""
        for member in self.members:
            member.kill()
            shutil.rmtree(member.folder / "data", ignore_errors=True)

    def restore(self, snapshot):
        """Start all members from a snapshot."""
        self.erase()
        tool = "etcdutl" if shutil.which("etcdutl", path=PATH) else "etcdctl"
        for each, identity in zip(self.members, self._identities, strict=True):
            self.control(
                "snapshot", "restore", snapshot, *identity, program=tool, folder=each.folder
            )
        self.heal()
