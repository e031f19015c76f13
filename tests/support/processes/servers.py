"""Run ``palserver`` in a process of its own, and speak the protocol to any server."""

import http.client
import json
import os
import socket
import subprocess
import sys
import threading
import uuid
from contextlib import closing, suppress
from dataclasses import dataclass

from fakeserver.http.ports import CAN_RESERVE, ReservedPort
from tests.support.ports import free_ports
from tests.support.processes import forkserver
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until

HOST = "127.0.0.1"
DAY_S = 86_400

# Each line on standard input is a statement, for the clock and for limits that take long to reach.
# Raising clock_offset_s lets time pass; wall_clock_jump_s sets the wall clock alone.
CONTROLLABLE_PALSERVER = """
import os, sys, threading, time
import palserver.cli, palserver.process
from palserver import clock
clock_offset_s, wall_clock_jump_s, true_time, real_elapsed_s = float(sys.argv.pop(1)), 0.0, time.time, clock.elapsed_s
time.time = lambda: true_time() + clock_offset_s + wall_clock_jump_s
clock.elapsed_s = lambda: real_elapsed_s() + clock_offset_s
def obey():
    while line := os.read(0, 4096):
        exec(line, globals())
        os.write(1, b"done\\n")
threading.Thread(target=obey, daemon=True).start()
sys.exit(palserver.cli.main())
"""


@dataclass(frozen=True)
class ServerResponse:
    """A reply; ``body`` is decoded if it is JSON."""

    status: int
    headers: dict
    body: object

    @property
    def problem(self):
        """The name of the problem; empty for none."""
        return self.body.get("type", "").rpartition(":")[2]


class ProtocolClient:
    """Sends each request on a new connection to a port of the loopback interface."""

    def __init__(self, port, host=HOST):
        self.host, self.port = host, port
        self.servername = f"{port}@{host}"

    def connect(self):
        """Return a connected socket."""
        return socket.create_connection((self.host, self.port), WAIT_TIMEOUT_S)

    def request(self, method, path, body=None, headers=None):
        """Return the answer to a request."""
        content = json.dumps(body).encode() if isinstance(body, dict) else body
        with closing(
            http.client.HTTPConnection(self.host, self.port, WAIT_TIMEOUT_S)
        ) as connection:
            connection.request(method, path, content, headers or {})
            reply = connection.getresponse()
            fields, text = {k.lower(): v for k, v in reply.getheaders()}, reply.read().decode()
        is_json = text and "json" in fields["content-type"]
        return ServerResponse(reply.status, fields, json.loads(text) if is_json else text)

    def checkout(self, checkout_id=None, *, user="ann", host="pc7", headers=None, **members):
        """Check out a seat of F; with ``for_s``, borrow it."""
        body = {
            "feature": "F",
            "version": "1.0",
            "count": 1,
            "holder": {"user": user, "host": host},
        }
        path = f"/v1/{'borrows' if 'for_s' in members else 'checkouts'}/{checkout_id or new_checkout_id()}"
        return self.request("PUT", path, body | members, headers)

    def checkin(self, checkout_id):
        """Return a seat."""
        return self.request("DELETE", f"/v1/checkouts/{checkout_id}")

    def renews(self, checkout_id):
        """Whether the server renews this lease."""
        answer = self.request("POST", "/v1/renewals", {"ids": [checkout_id]})
        return "ttl_s" in answer.body["results"][checkout_id]

    def status(self):
        """Return the status."""
        return self.request("GET", "/v1/status").body

    def pool(self, feature="F"):
        """Return the usage of a feature."""
        pools = self.request("GET", "/v1/usage").body["features"]
        return next(pool for pool in pools if pool["feature"] == feature)


def new_checkout_id():
    """Return a checkout id."""
    return str(uuid.uuid4())


def run_palserver(*arguments, env=None):
    """Run a command to its end."""
    return forkserver.run(
        [sys.executable, "-m", "palserver", *map(str, arguments)],
        env=clean_environment({"PYTHONUTF8": "1", **(env or {})}),
        encoding="utf-8",
        timeout=WAIT_TIMEOUT_S,
    )


class ServerProcess(ProtocolClient):
    """A license, a state folder and a port, and the process that serves them after `start`.

    Each has a vendor of its own, since one license runs only once on a machine.
    """

    def __init__(self, folder):
        self._reserved = ReservedPort(HOST, 0 if CAN_RESERVE else free_ports(1)[0])
        super().__init__(self._reserved.address[1])
        if not CAN_RESERVE:
            self._reserved.close()
        folder.mkdir(exist_ok=True)
        self.vendor = f"v{uuid.uuid4().hex[:9]}"
        self.license_file, self.state_dir = folder / "license.dat", folder / "state"
        self.options_file = folder / f"{self.vendor}.opt"
        self.process = self._reader = None
        self.log = ""
        self.write_license()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process is not None and "COVERAGE_RUN" in os.environ:
            log = self.log
            self.process.terminate()  # a killed process writes no coverage data
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(5)
            self.kill()
            self.log = log  # without coverage's own errors, such as on a simulated full disk
        self.kill()
        self._reserved.close()

    def write_license(self, hostid="ANY", **features):
        """Write the license. A feature is given as the end of its line: ``F="permanent 5"``."""
        lines = [f"SERVER {HOST} {hostid} {self.port}", f"VENDOR {self.vendor}"]
        for name, rest in (features or {"F": "permanent 3 BORROW=720"}).items():
            lines.append(f"FEATURE {name} {self.vendor} 1.0 {rest} SIGN=0123ABCD")
        self.license_file.write_text("\n".join([*lines, ""]))

    def start(
        self,
        *flags,
        clock_offset_s=None,
        command_prefix=(),
        discard_log=False,
        pass_default_paths=True,
    ):
        """Start it, and wait until it serves. ``clock_offset_s`` sets its clock, and allows `exec_python`."""
        program = (
            ["-m", "palserver"]
            if clock_offset_s is None
            else ["-c", CONTROLLABLE_PALSERVER, clock_offset_s]
        )
        own = (
            ["--license", self.license_file, "--state-dir", self.state_dir]
            if pass_default_paths
            else []
        )
        run = ["run", *own, *flags]
        self.log = ""
        self.process = forkserver.Process(
            [*command_prefix, sys.executable, *map(str, program + run)],
            env=clean_environment({"PYTHONUTF8": "1"}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if discard_log else subprocess.PIPE,
            encoding="utf-8",
        )
        self._reader = threading.Thread(target=self._read_log, daemon=True)
        self._reader.start()
        if discard_log:
            wait_until(self._is_healthy, "the start")
        else:
            self.wait_for_log("listens on")
        return self

    def start_expecting_error(self, *flags, env=None):
        """Return why it does not start."""
        done = run_palserver(
            "run", "--license", self.license_file, "--state-dir", self.state_dir, *flags, env=env
        )
        assert done.returncode == 2, done.stderr
        assert "Traceback" not in done.stderr
        return done.stderr

    def run_command(self, *arguments):
        """Run an administrator's command."""
        return run_palserver(*arguments, "--state-dir", self.state_dir)

    def exec_python(self, statement):
        """Run a statement in the server."""
        print(statement, file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "done\n"

    def wait_for_log(self, words):
        """Wait until standard error has these words."""
        wait_until(lambda: words in self.log or not self._reader.is_alive(), words)
        assert words in self.log

    def kill(self):
        """End the process at once, if it runs."""
        if self.process is not None:
            with self.process:
                self.process.kill()
                self._reader.join(WAIT_TIMEOUT_S)

    def _is_healthy(self):
        assert self.process.poll() is None
        try:
            return self.request("GET", "/healthz").status == 200
        except ConnectionError:
            return False

    def _read_log(self):
        for line in self.process.stderr or ():
            self.log += line
