"""A ``palserver`` process, and a minimal client for the license protocol."""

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
from tests.support.processes.children import (
    WAIT_TIMEOUT_S,
    bypass_launcher,
    clean_environment,
    wait_until,
)

HOST = "127.0.0.1"
DAY_S = 86_400

# Runs palserver and executes each line of standard input as Python, so that tests can change the
# clock or lower a limit. clock_offset_s advances both clocks; wall_clock_jump_s moves only the wall
# clock.
CONTROLLABLE_PALSERVER = """
import os, sys, threading, time
import palserver.cli, palserver.process
from palserver import clock
clock_offset_s = float(sys.argv.pop(1))
wall_clock_jump_s = 0.0
real_time = time.time
real_elapsed_s = clock.elapsed_s
time.time = lambda: real_time() + clock_offset_s + wall_clock_jump_s
clock.elapsed_s = lambda: real_elapsed_s() + clock_offset_s
def exec_stdin_lines():
    while line := os.read(0, 4096):
        exec(line, globals())
        os.write(1, b"done\\n")
threading.Thread(target=exec_stdin_lines, daemon=True).start()
sys.exit(palserver.cli.main())
"""


# The file "ahead", next to the license or settings file, holds the clock offset in seconds.
SERVER_WITH_CLOCK_OFFSET = """
import pathlib, sys, time, palserver.cli
flag = "--config" if "--config" in sys.argv else "--license"
ahead = pathlib.Path(sys.argv[sys.argv.index(flag) + 1]).with_name("ahead")
true_time = time.time
time.time = lambda: true_time() + (float(ahead.read_text()) if ahead.exists() else 0)
sys.exit(palserver.cli.main())
"""


def set_clock_offset(node, clock_offset_s):
    """Set a server's wall clock ahead, by atomically replacing the offset file that it reads."""
    temporary = node.license_file.with_name("new")
    temporary.write_text(str(clock_offset_s))
    temporary.replace(node.license_file.with_name("ahead"))


@dataclass(frozen=True)
class ServerResponse:
    """An HTTP response, with lowercase header names. A JSON ``body`` is already parsed."""

    status: int
    headers: dict
    body: object

    @property
    def problem(self):
        """The error's problem type, such as "seats-taken", or "" if the response has none."""
        return self.body.get("type", "").rpartition(":")[2]


class ProtocolClient:
    """Sends raw protocol requests to one server, each on a new connection and without retries."""

    source_address = None

    def __init__(self, port, host=HOST):
        self.host = host
        self.port = port
        self.servername = f"{port}@{host}"

    def connect(self):
        """Open a TCP connection to the server."""
        return socket.create_connection((self.host, self.port), WAIT_TIMEOUT_S)

    def request(self, method, path, body=None, headers=None):
        """Send an HTTP request and return the response. A dict ``body`` is sent as JSON."""
        content = json.dumps(body).encode() if isinstance(body, dict) else body
        with closing(
            http.client.HTTPConnection(self.host, self.port, WAIT_TIMEOUT_S, self.source_address)
        ) as connection:
            connection.request(method, path, content, headers or {})
            response = connection.getresponse()
            response_headers = {name.lower(): value for name, value in response.getheaders()}
            text = response.read().decode()
        is_json = text and "json" in response_headers["content-type"]
        return ServerResponse(
            response.status, response_headers, json.loads(text) if is_json else text
        )

    def checkout(self, checkout_id=None, *, user="ann", host="pc7", headers=None, **fields):
        """Request one seat of feature F, and return the response.

        ``fields`` are merged into the request body. Passing ``for_s`` borrows the seat.
        """
        body = {
            "feature": "F",
            "version": "1.0",
            "count": 1,
            "holder": {"user": user, "host": host},
        }
        collection = "borrows" if "for_s" in fields else "checkouts"
        path = f"/v1/{collection}/{checkout_id or new_checkout_id()}"
        return self.request("PUT", path, body | fields, headers)

    def checkin(self, checkout_id):
        """Check in a seat, and return the response."""
        return self.request("DELETE", f"/v1/checkouts/{checkout_id}")

    def renews(self, checkout_id):
        """Send a renewal request, and return whether the server renewed the lease."""
        response = self.request("POST", "/v1/renewals", {"ids": [checkout_id]})
        return "ttl_s" in response.body["results"][checkout_id]

    def status(self):
        """Return the server's status report."""
        return self.request("GET", "/v1/status").body

    def pool(self, feature="F"):
        """Return a feature's entry in the server's usage report."""
        pools = self.request("GET", "/v1/usage").body["features"]
        return next(pool for pool in pools if pool["feature"] == feature)


def new_checkout_id():
    """Return a random checkout ID."""
    return str(uuid.uuid4())


def run_palserver(*arguments, env=None):
    """Run a ``palserver`` command, and return the completed process."""
    return forkserver.run(
        [sys.executable, "-m", "palserver", *map(str, arguments)],
        env=clean_environment({"PYTHONUTF8": "1", **(env or {})}),
        encoding="utf-8",
        timeout=WAIT_TIMEOUT_S,
    )


class ServerProcess(ProtocolClient):
    """A single server with its own license file, state directory and port. Call `start` first.

    The default license has three borrowable seats of F. Each instance has a unique vendor name,
    because a machine can run only one server per license.
    """

    def __init__(self, directory):
        """Choose a port and write a default license, without starting the server."""
        self._reserved_port = ReservedPort(HOST, 0 if CAN_RESERVE else free_ports(1)[0])
        super().__init__(self._reserved_port.address[1])
        if not CAN_RESERVE:
            # Only on Linux can the server bind a port that this process keeps reserved.
            self._reserved_port.close()
        directory.mkdir(exist_ok=True)
        self.vendor = f"v{uuid.uuid4().hex[:9]}"
        self.license_file = directory / "license.dat"
        self.state_dir = directory / "state"
        self.options_file = directory / f"{self.vendor}.opt"
        self.process = None
        self._log_reader = None
        self.log = ""
        self.write_license()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Kill the server and free its port. When measuring coverage, try a graceful stop first."""
        if self.process is not None and "COVERAGE_RUN" in os.environ:
            log = self.log
            self.process.terminate()  # a killed process writes no coverage data
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(5)
            self.kill()
            self.log = log  # drops coverage's own errors, such as on a simulated full disk
        self.kill()
        self._reserved_port.close()

    def write_license(self, hostid="ANY", **features):
        """Write the license file, with a FEATURE line for each keyword.

        The value gives the expiry date, seat count and options, as in ``F="permanent 5"``.
        """
        lines = [f"SERVER {HOST} {hostid} {self.port}", f"VENDOR {self.vendor}"]
        for name, terms in (features or {"F": "permanent 3 BORROW=720"}).items():
            lines.append(f"FEATURE {name} {self.vendor} 1.0 {terms} SIGN=0123ABCD")
        self.license_file.write_text("\n".join([*lines, ""]))

    def start(
        self,
        *flags,
        clock_offset_s=None,
        command_prefix=(),
        discard_log=False,
        pass_default_paths=True,
    ):
        """Start the server, and wait until it accepts requests.

        Any ``clock_offset_s``, even 0, shifts the server's clock and enables `exec_python`.
        Standard error is collected in ``log`` unless ``discard_log`` is true.
        """
        program = (
            ["-m", "palserver"]
            if clock_offset_s is None
            else ["-c", CONTROLLABLE_PALSERVER, clock_offset_s]
        )
        path_flags = (
            ["--license", self.license_file, "--state-dir", self.state_dir]
            if pass_default_paths
            else []
        )
        arguments = ["run", *path_flags, *flags]
        command = [*command_prefix, sys.executable, *map(str, program + arguments)]
        self.log = ""
        self.process = forkserver.ForkedProcess(
            **bypass_launcher(command, clean_environment({"PYTHONUTF8": "1"})),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if discard_log else subprocess.PIPE,
            encoding="utf-8",
        )
        self._log_reader = threading.Thread(target=self._read_log, daemon=True)
        self._log_reader.start()
        if discard_log:
            wait_until(self._is_healthy, "the server is healthy")
        else:
            self.wait_for_log("listens on")
        return self

    def start_expecting_error(self, *flags, env=None):
        """Assert that the server refuses to start, without a traceback, and return its stderr."""
        result = run_palserver(
            "run", "--license", self.license_file, "--state-dir", self.state_dir, *flags, env=env
        )
        assert result.returncode == 2, result.stderr
        assert "Traceback" not in result.stderr
        return result.stderr

    def run_command(self, *arguments):
        """Run a ``palserver`` command on this server's state directory."""
        return run_palserver(*arguments, "--state-dir", self.state_dir)

    def exec_python(self, statement):
        """Execute Python code inside a server that was started with ``clock_offset_s``."""
        print(statement, file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "done\n"

    def wait_for_log(self, text):
        """Wait until the server logs ``text``. Fail if it exits first."""
        wait_until(lambda: text in self.log or not self._log_reader.is_alive(), text)
        assert text in self.log

    def kill(self):
        """Kill the server if it is running, and wait for the rest of its log."""
        if self.process is not None:
            with self.process:
                self.process.kill()
                self._log_reader.join(WAIT_TIMEOUT_S)

    def _is_healthy(self):
        assert self.process.poll() is None
        try:
            return self.request("GET", "/healthz").status == 200
        except ConnectionError:
            return False

    def _read_log(self):
        for line in self.process.stderr or ():
            self.log += line
