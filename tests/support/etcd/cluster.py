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
from tests.support.processes.children import ROOT, bypass_launcher, clean_environment, wait_until

HOST = "127.0.0.1"
ETCD_SEARCH_PATH = os.pathsep.join(
    [os.environ.get("PATH", ""), str(ROOT / "build" / "etcd" / "bin")]
)
ETCD = shutil.which(os.environ.get("ETCD", "etcd"), path=ETCD_SEARCH_PATH)
DIE_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []

# Each pytest worker has its own port range, so that it cannot take the port of a server that
# another worker has stopped. TEST_PORTS does the same for concurrent pytest runs.
_RANGE_START, _RANGE_END = map(int, os.environ.get("TEST_PORTS", "10000-25000").split("-"))
_PORTS_PER_WORKER = (_RANGE_END - _RANGE_START) // int(
    os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")
)
_FIRST_PORT = _RANGE_START + _PORTS_PER_WORKER * int(
    os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
)
_ports = count(_FIRST_PORT + random.SystemRandom().randrange(_PORTS_PER_WORKER // 2))


def free_port():
    """Return a free port below the ephemeral range, so that it stays free during a restart."""
    for port in islice(_ports, 1_000):
        with socket.socket() as probe, suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise AssertionError("no port is free")


def to_base64(text):
    """Encode a key or value as base64, which etcd's JSON gateway requires."""
    return b64encode(text.encode()).decode()


class RestartableProcess:
    """A subprocess that a test can kill, pause and restart."""

    def __init__(self, command, directory):
        self.command = command
        self.directory = directory
        self.environment = {}
        self.process = None
        self.is_frozen = False
        directory.mkdir(parents=True, exist_ok=True)

    @property
    def is_running(self):
        """Whether the process is alive, even if it is paused."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self):
        """The process ID, or None if the process is not running."""
        return self.process.pid if self.is_running else None

    @property
    def output(self):
        """The combined stdout and stderr of all runs so far."""
        return (self.directory / "output.txt").read_text("utf-8")

    def restart(self):
        """Kill the process if it is running, and start it without waiting until it is ready."""
        self.kill()
        command = [*DIE_WITH_PARENT, *map(str, self.command)]
        with open(self.directory / "output.txt", "ab") as output_file:
            self.process = subprocess.Popen(
                **bypass_launcher(command, clean_environment(self.environment)),
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output_file,
                stderr=output_file,
            )

    def kill(self):
        """Send SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait(30)
        self.is_frozen = False

    def stop(self):
        """Send SIGTERM, and wait for the process to exit."""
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


class EtcdCluster:
    """Real etcd members named ``etcd0``, ``etcd1`` and so on.

    If ``relays`` is given, the members connect to each other through it.
    """

    def __init__(
        self, directory, size=3, *, election_ms=ELECTION_TIMEOUT_MS, relays=None, flags=()
    ):
        """Configure ``size`` etcd members on free ports, without starting them.

        With ``relays``, traffic between members passes through proxies that can inject faults.
        """
        self.ports = [free_port() for _ in range(size)]
        self.urls = [f"http://{HOST}:{port}" for port in self.ports]
        self.relays = relays
        self._http = httpx.Client(trust_env=False, verify=False, timeout=10)  # noqa: S501 - no TLS

        peer_ports = {f"etcd{index}": free_port() for index in range(size)}
        peer_urls = {
            name: f"http://{HOST}:{relays.add(port, name) if relays else port}"
            for name, port in peer_ports.items()
        }
        initial_cluster = ",".join(f"{name}={url}" for name, url in peer_urls.items())

        self.members = []
        self._identity_flags = []
        for name, url in zip(peer_ports, self.urls, strict=True):
            identity = [f"--name={name}", "--data-dir=data", f"--initial-cluster={initial_cluster}"]
            identity += [f"--initial-advertise-peer-urls={peer_urls[name]}"]
            command = [ETCD, *identity, f"--listen-peer-urls=http://{HOST}:{peer_ports[name]}"]
            command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
            command += [f"--election-timeout={election_ms}", "--pre-vote", "--logger=zap"]
            command += [f"--heartbeat-interval={election_ms // 10}", "--log-level=error", *flags]
            self.members.append(RestartableProcess(command, directory / name))
            self._identity_flags.append(identity)

    def __enter__(self):
        self.heal()
        return self

    def __exit__(self, *_error):
        self._http.close()
        self.erase()

    def heal(self):
        """Clear network faults, resume or start every member, and wait until all are serving."""
        if self.relays:
            self.relays.isolated = set()
            self.relays.delay_s = 0.0
        for member in self.members:
            if member.is_running:
                member.resume()
            else:
                member.restart()
        for index in range(len(self.members)):
            wait_until(partial(self._is_serving, index), "etcd serves")

    def _is_serving(self, member):
        """Return whether a member can serve a read. Sleep briefly if not, to slow down polling."""
        # Any key will do. Only a successful response has a header.
        if "header" in self.call("kv/range", member, key="AA=="):
            return True
        time.sleep(0.1)
        return False

    def call(self, path, member=0, **body):
        """Call a member's JSON API. Return the response body, or ``{}`` if it is unreachable."""
        try:
            return self._http.post(f"{self.urls[member]}/v3/{path}", json=body).json()
        except httpx.HTTPError:
            return {}

    def leader_index(self):
        """Wait for a Raft leader, and return its index. All members must be running."""
        leaders = []

        def has_leader():
            for index in range(len(self.members)):
                status = self.call("maintenance/status", index)
                if "leader" in status and status["leader"] == status["header"]["member_id"]:
                    leaders.append(index)
            return bool(leaders)

        wait_until(has_leader, "etcd has a leader")
        return leaders[0]

    def etcdctl(self, *arguments, program="etcdctl", directory=None):
        """Run etcdctl against the first member, or run another etcd tool. It must succeed."""
        endpoint = [f"--endpoints={self.urls[0]}"] if program == "etcdctl" else []
        command = [shutil.which(program, path=ETCD_SEARCH_PATH), *endpoint, *map(str, arguments)]
        subprocess.run(command, cwd=directory, check=True, capture_output=True, timeout=60)

    def erase(self):
        """Kill all members, and delete their data."""
        for member in self.members:
            member.kill()
            shutil.rmtree(member.directory / "data", ignore_errors=True)

    def restore(self, snapshot):
        """Start all members from a snapshot."""
        self.erase()
        tool = "etcdutl" if shutil.which("etcdutl", path=ETCD_SEARCH_PATH) else "etcdctl"
        for member, identity in zip(self.members, self._identity_flags, strict=True):
            self.etcdctl(
                "snapshot", "restore", snapshot, *identity, program=tool, directory=member.directory
            )
        self.heal()
