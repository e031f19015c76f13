"""The real `EtcdSupervisor` with real files, but with stubs for etcd's process and the network."""

import json
import subprocess
import sys
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palserver import clock
from palserver.config.files.loader import load_files
from palserver.config.settings import Settings
from palserver.triad.etcd import client, versions
from palserver.triad.etcd.member_config import build_members
from palserver.triad.etcd.tls_probe import HandshakeResult
from palserver.triad.managed_etcd import disk_monitor, divergence_monitor, membership, supervisor
from tests.support.stubs.etcd_clients import CONNECT_FAILED
from tests.support.stubs.etcd_gateway import StubGateway

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
MEMBERS = build_members(HOSTS)
LOCAL, *PEERS = MEMBERS
SERVER_KEYS = [Ed25519PrivateKey.from_private_bytes(bytes([seed]) * 32) for seed in range(4)]
PUBLIC_KEYS = [key.public_key().public_bytes_raw().hex() for key in SERVER_KEYS]


class StubEtcdProcess:
    """Stands in for the `subprocess.Popen` of etcd.

    Attributes:
        config: The configuration file that it read at startup.
        is_hung: Whether it ignores a request to terminate.
        exit_cause: ``crashed``, ``terminated`` or ``killed``, or None while it runs.
    """

    pid = 4711

    def __init__(self, command, environment, log_path):
        self.command = command
        self.environment = environment
        self.log_path = log_path
        self.config = json.loads(Path(command[-1]).read_bytes())
        self.started_at = clock.elapsed_s()
        self.returncode = None
        self.exit_cause = None
        self.is_hung = False
        self.is_reaped = False
        self._is_terminating = False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_reaped = True

    def log(self, line):
        """Append a line to etcd.log."""
        with self.log_path.open("a") as file:
            file.write(f"{line}\n")

    def crash(self, last_line=""):
        """Log a line, and exit with status 2."""
        self.log(last_line)
        self._exit("crashed", 2)

    def poll(self):
        """Return the exit status, or None."""
        return self.returncode

    def terminate(self):
        """Begin a shutdown, which completes only if the caller waits for it."""
        self._is_terminating = True

    def wait(self, timeout):
        """Complete a shutdown, or time out."""
        if self._is_terminating and not self.is_hung:
            self._exit("terminated", 0)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self.command, timeout)

    def kill(self):
        """Exit immediately."""
        self._exit("killed", -9)

    def _exit(self, cause, status):
        if self.returncode is None:
            self.exit_cause = cause
            self.returncode = status


class SupervisorHarness:
    """The supervisor of a triad's primary. At first, no member has data or a quorum.

    Attributes:
        gateway: Serves the members' client ports.
        peer_documents: What the peer ports serve, by (host, path).
        handshakes: The result of a TLS probe by host, unless it succeeds.
        version_output: The output of ``etcd --version``.
        sample_flushes: Stands in for reading a member's metrics, which fails at first.
        processes: Every etcd process that has been started.
    """

    def __init__(self, directory, loop, monkeypatch):
        self.loop = loop
        self.settings = Settings(
            license=directory / "license.dat",
            state_dir=directory,
            node="primary",
            etcd_program=Path(sys.executable),  # It only has to exist.
        )
        self.data_dir = directory / "etcd" / f"{LOCAL.name}-{LOCAL.port}"
        self.wal_path = self.data_dir / "member" / "wal" / "0.wal"
        self.gateway = StubGateway()
        self.gateway.responses[LOCAL.url()] = CONNECT_FAILED
        self.peer_documents = {}
        self.handshakes = {}
        self.version_output = "etcd Version: 3.5.21\n"
        self.processes = []
        self.alerts = []
        self.open_gateway = Mock(return_value=self.gateway)
        self.create_server = Mock()
        self.sample_flushes = AsyncMock(return_value=None)
        self._exit_stack = AsyncExitStack()
        monkeypatch.setattr("socket.create_server", self.create_server)
        monkeypatch.setattr(client, "GatewayTransport", self.open_gateway)
        monkeypatch.setattr(supervisor, "start_dependent", self._start_process)
        monkeypatch.setattr(supervisor, "probe_tls", self._probe_tls)
        for module in (disk_monitor, membership):
            monkeypatch.setattr(module, "sample_flushes", self.sample_flushes)
        monkeypatch.setattr(versions, "read_version_output", lambda _: self.version_output)
        for module in (supervisor, versions, divergence_monitor):
            monkeypatch.setattr(module, "query_peer_port", self._query_peer_port)

    @property
    def process(self):
        """The most recent etcd process."""
        return self.processes[-1]

    @property
    def warning(self):
        """The text of all current alerts."""
        return " ".join(alert.text for alert in self.alerts)

    def load_license(self, hosts=HOSTS, keys=(0, 1, 2)):
        """Return the files of a triad. ``keys`` has each server's index into `SERVER_KEYS`."""
        lines = [f"SERVER {host} ANY 27000" for host in hosts]
        lines += ["VENDOR acme", "FEATURE F acme 1.0 permanent 5 SIGN=0123ABCD", ""]
        self.settings.license.write_text("\n".join(lines))
        return replace(
            load_files(self.settings),
            signer=SimpleNamespace(key=SERVER_KEYS[keys[0]]) if keys else None,
            etcd_keys=tuple(PUBLIC_KEYS[index] for index in keys),
            etcd_tls=SimpleNamespace(current=None),
        )

    def write_data(self):
        """Give the local member a write-ahead log, as if it had run."""
        self.wal_path.parent.mkdir(parents=True)
        self.wal_path.touch()

    def start(self, **license_options):
        """Start a new supervisor, and let it make its first attempt to start etcd."""
        self.files = self.load_license(**license_options)
        self.supervisor = supervisor.EtcdSupervisor(self.settings, self.files, self.alerts)
        self.loop.run(self._exit_stack.enter_async_context(self.supervisor.running()))
        self.loop.advance(supervisor.POLL_INTERVAL_S / 2)

    def stop(self):
        """Shut down the supervisor if it is running."""
        self.loop.run(self._exit_stack.aclose())

    def wait_for_next_process(self):
        """Advance the clock until etcd is started, and return how long that took."""
        began_at = self.loop.time()
        count = len(self.processes)
        while len(self.processes) == count:
            assert self.loop.time() < began_at + 3 * supervisor.MAX_RESTART_DELAY_S, self.warning
            self.loop.advance(supervisor.POLL_INTERVAL_S)
        return self.process.started_at - began_at

    def _start_process(self, command, *, env, stdout, **_):
        self.processes.append(StubEtcdProcess(command, env, Path(stdout.name)))
        return self.process

    async def _probe_tls(self, member, _tls):
        return self.handshakes.get(member.host, HandshakeResult.TRUSTED)

    async def _query_peer_port(self, member, path, *_):
        return self.peer_documents.get((member.host, path))
