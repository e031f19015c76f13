"""Run a node as a child process: start, kill, freeze and stop it, and send it commands."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from fakeserver.backends.fork_server import ForkedProcess, ForkServer, ForkServerError
from fakeserver.backends.interpreter import build_node_environment, find_interpreter
from fakeserver.backends.parent_death import (
    OrphanReaper,
    SpawnerThread,
    module_search_path,
    poll_state_change,
)
from fakeserver.faults.behavior import Fault
from fakeserver.http.ports import ReservedPort
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import FakeTriadError
from fakeserver.runtime.clock import now_s
from palclient.platforms.console import is_closed_pipe, wait_readable
from palclient.platforms.processes import set_frozen, start_dependent
from palserver.model.addresses import format_server_name

START_TIMEOUT_S = 20.0  # Imports take 0.3 s, but 20 triads may start on one small machine.
STOP_TIMEOUT_S = 5.0  # Added to the failover time, which bounds a master's handover.
COMMAND_TIMEOUT_S = 10.0  # A command takes 1 ms, unless the machine is overloaded.
SIGNAL_TIMEOUT_S = 5.0  # A signal takes microseconds, unless the machine is out of memory.

STDERR_FILE = "stderr.txt"

BOOTSTRAP_CODE = (
    "import sys; sys.path[:] = {path!r}; from fakeserver.runtime.main import run_child;"
    " sys.exit(run_child({listener!r}))"
)
"""Runs a node with the same ``sys.path`` as this process."""


def node_error(settings: NodeSettings, problem: str) -> FakeTriadError:
    """Build an error such as "The primary is down.", where ``problem`` follows the role."""
    return FakeTriadError(f"The {settings.role} {problem}".rstrip())


def startup_error(settings: NodeSettings, message: str, detail: str = "") -> FakeTriadError:
    """Build the error for a failed startup, preferring the node's own ``message``."""
    default = (
        f"The {settings.role} at {format_server_name(settings.address)} did not start{detail}."
    )
    return FakeTriadError(message or default)


class SubprocessNode:
    """Controls a node that runs in a child process."""

    is_in_process = False

    def __init__(
        self,
        settings: NodeSettings,
        port: ReservedPort,
        *,
        spawner: SpawnerThread,
        reaper: OrphanReaper | None,
        fork_server: Callable[[], ForkServer | None] = lambda: None,
    ) -> None:
        """Prepare to run a node as a subprocess. Nothing starts until ``launch``."""
        self.settings = settings
        self._port = port
        self._spawner = spawner  # Starts the process if there is no fork server.
        self._reaper = reaper  # Kills the process if we die first.
        self._find_fork_server = fork_server
        self._process: subprocess.Popen[bytes] | ForkedProcess | None = None
        self._is_paused = self._is_ready = False
        self._stdout_buffer = b""
        # Command IDs keep increasing across restarts, so that stale ones can be recognized.
        self._last_command_id = self._last_id_before_launch = 0
        self._responses: dict[int, dict[str, Any]] = {}
        # Guards the pipes. The thread that is reading also stores other threads' responses.
        self._lock = threading.RLock()

    @property
    def is_running(self) -> bool:
        """Whether the process is alive, even if it is frozen."""
        process = self._process  # Another thread may clear the attribute.
        return process is not None and process.poll() is None

    @property
    def is_paused(self) -> bool:
        """Whether the process is frozen by ``pause``."""
        return self.is_running and self._is_paused

    @property
    def pid(self) -> int | None:
        """The process ID, or None if the node is down."""
        process = self._process
        return process.pid if process is not None and process.poll() is None else None

    @property
    def exit_message(self) -> str:
        """The node's stderr since its last start, which explains an unexpected exit."""
        try:
            path = Path(self.settings.folder) / STDERR_FILE
            return path.read_text(encoding="utf-8", errors="replace").strip()
        except FileNotFoundError:
            return ""

    def launch(self, faults: Sequence[Fault] = ()) -> None:
        """Start the process and send it its settings and faults. Call ``wait_ready`` next."""
        # Imported lazily, so that the fork server can start sooner.
        from fakeserver.faults.catalog import to_json

        self._clean_up_process()
        self._is_paused = self._is_ready = False
        with self._lock:
            self._stdout_buffer = b""
            self._responses.clear()
            self._last_id_before_launch = self._last_command_id
        state_dir = Path(self.settings.folder)
        state_dir.mkdir(parents=True, exist_ok=True)
        with open(state_dir / STDERR_FILE, "wb") as stderr:
            self._process, parent_pid = self._start_process(stderr.fileno())
        startup_message = {
            "settings": self.settings.to_json(),
            "parent": parent_pid,
            "faults": [to_json(fault) for fault in faults],
        }
        self._write_line(self._process, json.dumps(startup_message))
        if self._reaper is not None:
            self._reaper.add(self._process.pid)

    def _start_process(self, stderr: int) -> tuple[subprocess.Popen[bytes] | ForkedProcess, int]:
        """Start a process, using the fork server if possible. Return it and its parent's PID."""
        listener = self._port.hand_over()
        try:
            fork_server = self._find_fork_server()
            if fork_server is not None and listener is not None:
                try:
                    return fork_server.spawn(stderr, listener.fileno()), fork_server.pid
                except ForkServerError:
                    pass  # Fall back to a new interpreter.
            return self._spawner.call(lambda: self._spawn(stderr, listener)), os.getpid()
        finally:
            if listener is not None:
                # Close our copy, or the port would accept connections after the node exits.
                listener.close()

    def _spawn(self, stderr: int, listener: socket.socket | None) -> subprocess.Popen[bytes]:
        """Start the node in a new Python interpreter that inherits the listening socket."""
        descriptor = None if listener is None else listener.fileno()
        program = BOOTSTRAP_CODE.format(path=module_search_path(), listener=descriptor)
        return start_dependent(
            [find_interpreter(), "-c", program, self.settings.role],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            pass_fds=() if descriptor is None else (descriptor,),
            env=build_node_environment(),
        )

    def wait_ready(self) -> None:
        """Wait until the node accepts requests. Raises FakeTriadError if it fails to start."""
        process = self._process
        assert process is not None
        assert process.stdout is not None
        # readline() has no timeout, so unblock it by killing a process that hangs.
        watchdog = threading.Timer(START_TIMEOUT_S, process.kill)
        watchdog.name = "fakeserver start guard"
        watchdog.start()
        try:
            line = process.stdout.readline()
        finally:
            watchdog.cancel()
            watchdog.join()
        if line.strip() != b"ready":
            process.wait(SIGNAL_TIMEOUT_S)
            self._clean_up_process()
            detail = f": exit code {process.returncode}, no message"
            raise startup_error(self.settings, self.exit_message, detail)
        self._is_ready = True

    # --- commands ---------------------------------------------------------------------------------

    def execute(self, name: str, /, **arguments: object) -> dict[str, Any]:
        """Send a command (see ``runtime.commands``), and return the response.

        Raises:
            ValueError: an argument is invalid.
            NotImplementedError: the fault is not supported on this platform.
            FakeTriadError: the node has exited, or the command timed out.
        """
        return self.receive(self.send(name, **arguments))

    def send(self, name: str, /, **arguments: object) -> int:
        """Write a command to the node's stdin. Return the ID to pass to ``receive``."""
        with self._lock:
            process = self._process
            # Until the node is ready, ``wait_ready`` owns its stdout.
            if process is None or not self._is_ready:
                raise node_error(self.settings, "is down.")
            self._last_command_id += 1
            command = {"command": name, "number": self._last_command_id, **arguments}
            self._write_line(process, json.dumps(command))
            return self._last_command_id

    def receive(self, command_id: int, *, timeout_s: float = COMMAND_TIMEOUT_S) -> dict[str, Any]:
        """Wait for the response to a command from ``send``, and re-raise any error it reports."""
        deadline = now_s() + timeout_s
        with self._lock:
            if command_id <= self._last_id_before_launch:
                raise node_error(self.settings, "was restarted before it responded.")
            # Responses to other commands may arrive first. Store them for their callers.
            while command_id not in self._responses:
                response = json.loads(self._read_line(deadline))
                self._responses[response["number"]] = response
            response = self._responses.pop(command_id)
        if "error" in response:
            error_class = NotImplementedError if response["is_unsupported"] else ValueError
            raise error_class(response["error"])
        return dict(response)

    def _read_line(self, deadline: float) -> bytes:
        """Read one line from the node's stdout. Raises FakeTriadError on timeout or EOF."""
        while b"\n" not in self._stdout_buffer:
            process = self._process
            if process is None or process.stdout is None:
                raise node_error(self.settings, "is down.")
            descriptor = process.stdout.fileno()
            if not wait_readable(descriptor, max(deadline - now_s(), 0.0)):
                raise node_error(self.settings, "timed out on a command.")
            chunk = os.read(descriptor, 65536)
            if not chunk:
                raise node_error(self.settings, f"has exited. {self.exit_message}")
            self._stdout_buffer += chunk
        line, _, self._stdout_buffer = self._stdout_buffer.partition(b"\n")
        return line

    # --- signals ----------------------------------------------------------------------------------

    def kill_nowait(self) -> None:
        """Send SIGKILL, which also works on a frozen process, without waiting."""
        if self._process is not None:
            self._process.kill()

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited and its port is closed."""
        self.kill_nowait()
        if self._process is not None:
            self._process.wait(SIGNAL_TIMEOUT_S)
        self._clean_up_process()

    def stop(self) -> None:
        """Stop the node gracefully. On a timeout, kill it and raise FakeTriadError."""
        if self._process is None or not self.is_running:
            self._clean_up_process()
            return
        timeout_s = STOP_TIMEOUT_S + self.settings.failover_s
        self._write_line(self._process, "stop")
        # Poll, because Popen.wait never times out while a test uses freezegun.
        process = self._process
        deadline = now_s() + timeout_s
        while process.poll() is None:
            if now_s() > deadline:
                self.kill()
                raise node_error(
                    self.settings, f"did not stop within {timeout_s:g} s and was killed."
                )
            time.sleep(0.001)
        self._clean_up_process()

    def pause(self) -> None:
        """Freeze the process, and wait for that to take effect."""
        if not self.is_paused:
            self._set_frozen(is_frozen=True)
            self._is_paused = True

    def resume(self) -> None:
        """Let the process continue after ``pause``."""
        if self.is_paused:
            self._set_frozen(is_frozen=False)
            self._is_paused = False

    def _set_frozen(self, *, is_frozen: bool) -> None:
        process = self._process
        if process is None or not self.is_running:
            raise node_error(self.settings, "is down and cannot be frozen.")
        set_frozen(process, is_frozen=is_frozen)
        if sys.platform == "linux":  # macOS has no waitid before Python 3.13
            self._wait_for_state_change(process, os.WSTOPPED if is_frozen else os.WCONTINUED)

    @staticmethod
    def _wait_for_state_change(process: subprocess.Popen[bytes] | ForkedProcess, flag: int) -> None:
        """Wait until the kernel reports that the process has stopped or continued."""
        deadline = now_s() + SIGNAL_TIMEOUT_S
        has_changed: Callable[[int], bool] = partial(poll_state_change, process.pid)
        if isinstance(process, ForkedProcess):
            has_changed = process.poll_state_change
        while not has_changed(flag):
            if now_s() > deadline:
                raise FakeTriadError(
                    f"Process {process.pid} ignored a signal for {SIGNAL_TIMEOUT_S:g} s."
                )
            time.sleep(0.0002)

    @staticmethod
    def _write_line(process: subprocess.Popen[bytes] | ForkedProcess, line: str) -> None:
        assert process.stdin is not None
        try:
            process.stdin.write(line.encode("utf-8") + b"\n")
            process.stdin.flush()
        except OSError as error:
            # If the process has exited, the caller finds out when it waits for the response.
            if not is_closed_pipe(error):
                raise

    def _clean_up_process(self) -> None:
        """Unregister a process that has exited, and close its pipes."""
        process, self._process = self._process, None
        if process is None:
            return
        if self._reaper is not None:
            self._reaper.remove(process.pid)
        # Wait for any reading thread to see EOF, or it could read from a reused file descriptor.
        with self._lock:
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    with suppress(OSError):  # Flushing an unread command fails.
                        pipe.close()
