"""A fake triad with one server per network namespace, for use with the chaos controller."""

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
from tests.system.hosts.machines import VirtualHost, VirtualNetwork, enter_namespace

PORT = 27000
START_TIMEOUT_S = 20.0
REQUEST_TIMEOUT_S = 1.0
MAX_USAGE_ATTEMPTS = 10
POLL_INTERVAL_S = 0.02


class FakeServerProcess:
    """A fakeserver process in a network namespace.

    ``command`` must print the address once it is listening. ``directory`` holds the server's state
    and stderr.
    """

    def __init__(
        self,
        role: str,
        machine: VirtualHost,
        command: Sequence[str],
        directory: Path,
        **environment: str,
    ) -> None:
        self.role = role
        self.machine = machine
        self.directory = directory
        self._command = command
        self._environment = clean_environment(environment)
        self._process: subprocess.Popen[str] | None = None

    @property
    def pid(self) -> int | None:
        """The process ID, or None if the server is not running."""
        return self._process.pid if self._process is not None and self.is_running else None

    @property
    def is_running(self) -> bool:
        """Whether the process is alive, even if it is paused."""
        return self._process is not None and self._process.poll() is None

    def restart(self) -> None:
        """Start the server, killing any running instance, and wait until it prints its address."""
        self.kill()
        with open(self.directory / "stderr.txt", "ab") as stderr:
            self._process = subprocess.Popen(
                self.machine.command(*self._command),
                cwd=self.directory,
                env=self._environment,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
            )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line.endswith(f" {PORT}@{self.machine.name}\n"):
            raise FakeTriadError(
                f"{self.machine.name}: {(self.directory / 'stderr.txt').read_text()}"
            )

    def kill(self) -> None:
        """Send SIGKILL, if it runs or is frozen."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate(timeout=START_TIMEOUT_S)
            self._process = None

    def pause(self) -> None:
        """Send SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT."""
        self._signal(signal.SIGCONT)

    def _signal(self, signum: int) -> None:
        assert self._process is not None
        self._process.send_signal(signum)


class MultiHostFakeTriad:
    """Three servers with the same license, on the first three machines of a network."""

    def __init__(
        self,
        network: VirtualNetwork,
        features: Mapping[str, int],
        heartbeat_s: float,
        directory: Path,
    ) -> None:
        """Prepare a fake server on each of the first three machines, without starting them."""
        self.network = network
        self.ttl_s = default_ttl_s(heartbeat_s)
        machines = list(network.machines.values())[: len(ROLES)]
        self.servername = ",".join(f"{PORT}@{machine.name}" for machine in machines)

        license_file = directory / "license.dat"
        names = [(machine.name, PORT) for machine in machines]
        license_file.write_text(generate_license(names, features, primary_is_master=True), "ascii")

        # The servers share a license and a secret, but each has its own state directory.
        command = [sys.executable, "-m", "fakeserver", "--listen", "--license", str(license_file)]
        command += ["--heartbeat", f"{heartbeat_s:g}", "--state-dir"]
        secret = os.urandom(16).hex()
        self.nodes = [
            FakeServerProcess(
                role,
                machine,
                [*command, str(directory / role)],
                directory / role,
                FAKESERVER_SECRET=secret,
            )
            for role, machine in zip(ROLES, machines, strict=True)
        ]

    def __enter__(self) -> Self:
        for node in self.nodes:
            node.directory.mkdir()
            node.restart()
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill the servers."""
        for node in self.nodes:
            node.kill()

    @property
    def primary(self) -> FakeServerProcess:
        """The server that is master whenever it can be."""
        return self.nodes[0]

    @property
    def journal(self) -> Journal:
        """The merged event journals of all servers."""
        return merge_journals(read_entries(node.directory, node=node.role) for node in self.nodes)

    def heal(self) -> None:
        """Repair the network, and resume paused servers. Killed servers stay down."""
        self.network.heal()
        for node in self.nodes:
            if node.is_running:
                node.resume()

    def usage(self) -> dict[str, Any]:
        """Return the master's report of the seats in use."""
        for _ in range(MAX_USAGE_ATTEMPTS):
            report = self._get_json(self.wait_for_master(START_TIMEOUT_S), "/v1/usage")
            if "features" in report:
                return report
        raise FakeTriadError("No master reports which seats are in use.")

    def wait_for_master(self, timeout: float) -> FakeServerProcess:
        """Wait until a server is the master, and return it."""
        return self._wait_for_states(lambda states: "master" in states.values(), timeout)

    def wait_until_serving(self, timeout: float) -> FakeServerProcess:
        """Wait until all running servers but the master are standbys, and return the master."""
        return self._wait_for_states(
            lambda states: sorted(states.values()) == ["master", *["standby"] * (len(states) - 1)],
            timeout,
        )

    def _wait_for_states(
        self, is_ready: Callable[[dict[str, str]], bool], timeout: float
    ) -> FakeServerProcess:
        """Poll the running servers until ``is_ready(states)`` is true, and return the master."""
        deadline = time.monotonic() + timeout
        while True:
            running = [node for node in self.nodes if node.is_running]
            states = {node.role: self._state(node) for node in running}
            if is_ready(states):
                return next(node for node in running if states[node.role] == "master")
            if time.monotonic() > deadline:
                raise FakeTriadError(f"After {timeout:g} s no server serves: {states}.")
            time.sleep(POLL_INTERVAL_S)

    def _state(self, node: FakeServerProcess) -> str:
        """Return a server's reported state, or "idle" for a master without a quorum."""
        status = self._get_json(node, "/v1/status")
        is_idle = status.get("state") == "master" and not status.get("quorum")
        return "idle" if is_idle else str(status.get("state"))

    def _get_json(self, node: FakeServerProcess, path: str) -> dict[str, Any]:
        """Send a GET request from the router. Return the JSON body, or ``{}`` on failure."""
        connection = http.client.HTTPConnection(
            node.machine.address, PORT, timeout=REQUEST_TIMEOUT_S
        )
        try:
            with enter_namespace(self.network.firewall.namespace):
                connection.connect()
            connection.request("GET", path)
            response: dict[str, Any] = json.loads(connection.getresponse().read())
        except (OSError, ValueError, http.client.HTTPException):
            return {}
        finally:
            connection.close()
        return response
