"""The license servers of a triad on machines of their own, as the chaos tests use a triad."""

from __future__ import annotations

import http.client
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from fakeserver.model.errors import FakeTriadError
from fakeserver.model.license_files import generate_license
from fakeserver.model.timing import default_ttl_s
from fakeserver.runtime.journal import Journal, merge_journals, read_entries
from palserver.model.roles import ROLES
from tests.support.processes.children import clean_environment
from tests.system.hosts.machines import Machine, Network, enter_namespace

PORT = 27000
START_LIMIT_S = 20.0
ASK_LIMIT_S = 1.0
ASKED_TIMES = 10
POLL_S = 0.02


class Server:
    """The process of a license server on its machine.

    ``command`` runs it; its first line says that it listens. Its state and its messages are in
    ``folder``.
    """

    def __init__(
        self, role: str, machine: Machine, command: Sequence[str], folder: Path, **environment: str
    ) -> None:
        self.role = role
        self.machine = machine
        self.folder = folder
        self._command = command
        self._environment = clean_environment(environment)
        self._process: subprocess.Popen[str] | None = None

    @property
    def pid(self) -> int | None:
        """The process id; None while it is down."""
        return self._process.pid if self._process is not None and self.is_running else None

    @property
    def is_running(self) -> bool:
        """Whether there is a process, even a frozen one."""
        return self._process is not None and self._process.poll() is None

    def restart(self) -> None:
        """Start the server, and wait until it listens."""
        self.kill()
        with open(self.folder / "stderr.txt", "ab") as errors:
            self._process = subprocess.Popen(
                self.machine.command(*self._command),
                cwd=self.folder,
                env=self._environment,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line.endswith(f" {PORT}@{self.machine.name}\n"):
            raise FakeTriadError(f"{self.machine.name}: {(self.folder / 'stderr.txt').read_text()}")

    def kill(self) -> None:
        """Send SIGKILL, if it runs or is frozen."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate(timeout=START_LIMIT_S)
            self._process = None

    def pause(self) -> None:
        """Send SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        assert self._process is not None
        self._process.send_signal(number)


class Triad:
    """Three servers with the same license, on the first three machines of a network."""

    def __init__(
        self, network: Network, features: Mapping[str, int], heartbeat_s: float, folder: Path
    ) -> None:
        self.network = network
        self.ttl_s = default_ttl_s(heartbeat_s)
        machines = list(network.machines.values())[: len(ROLES)]
        self.servername = ",".join(f"{PORT}@{each.name}" for each in machines)
        license_file = folder / "license.dat"
        names = [(each.name, PORT) for each in machines]
        license_file.write_text(generate_license(names, features, primary_is_master=True), "ascii")
        command = [sys.executable, "-m", "fakeserver", "--listen", "--license", str(license_file)]
        command += ["--heartbeat", f"{heartbeat_s:g}", "--state-dir"]
        secret = os.urandom(16).hex()
        self.nodes = [
            Server(
                role,
                machine,
                [*command, str(folder / role)],
                folder / role,
                FAKESERVER_SECRET=secret,
            )
            for role, machine in zip(ROLES, machines, strict=True)
        ]

    def __enter__(self) -> Self:
        for node in self.nodes:
            node.folder.mkdir()
            node.restart()
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill the servers."""
        for node in self.nodes:
            node.kill()

    @property
    def primary(self) -> Server:
        """The server that is master whenever it can be."""
        return self.nodes[0]

    @property
    def journal(self) -> Journal:
        """What happened so far, on all machines."""
        return merge_journals(read_entries(node.folder, node=node.role) for node in self.nodes)

    def heal(self) -> None:
        """Repair the network, and continue frozen servers. Killed ones stay down."""
        self.network.heal()
        for node in self.nodes:
            if node.is_running:
                node.resume()

    def usage(self) -> dict[str, Any]:
        """Return the master's report of the seats in use."""
        for _ in range(ASKED_TIMES):
            report = self._ask(self.wait_for_master(START_LIMIT_S), "/v1/usage")
            if "features" in report:
                return report
        raise FakeTriadError("No master reports which seats are in use.")

    def wait_for_master(self, timeout: float) -> Server:
        """Wait until a server serves."""
        return self._wait(lambda states: "master" in states.values(), timeout)

    def wait_until_serving(self, timeout: float) -> Server:
        """Wait until a server serves and all others that run follow it."""
        return self._wait(
            lambda states: sorted(states.values()) == ["master", *["standby"] * (len(states) - 1)],
            timeout,
        )

    def _wait(self, is_right: Callable[[dict[str, str]], bool], timeout: float) -> Server:
        deadline = time.monotonic() + timeout
        while True:
            running = [node for node in self.nodes if node.is_running]
            states = {node.role: self._state(node) for node in running}
            if is_right(states):
                return next(node for node in running if states[node.role] == "master")
            if time.monotonic() > deadline:
                raise FakeTriadError(f"After {timeout:g} s no server serves: {states}.")
            time.sleep(POLL_S)

    def _state(self, node: Server) -> str:
        status = self._ask(node, "/v1/status")
        is_idle = status.get("state") == "master" and not status.get("quorum")
        return "idle" if is_idle else str(status.get("state"))

    def _ask(self, node: Server, path: str) -> dict[str, Any]:
        """Return the answer of a server to a request of the router; nothing without an answer."""
        connection = http.client.HTTPConnection(node.machine.address, PORT, timeout=ASK_LIMIT_S)
        try:
            with enter_namespace(self.network.firewall.space):
                connection.connect()
            connection.request("GET", path)
            answer: dict[str, Any] = json.loads(connection.getresponse().read())
        except (OSError, ValueError, http.client.HTTPException):
            return {}
        finally:
            connection.close()
        return answer
