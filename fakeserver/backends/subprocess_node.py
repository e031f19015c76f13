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

START_TIMEOUT_S = 20.0  # imports take 0.3 s; twenty triads may start at once on a small machine
STOP_TIMEOUT_S = 5.0  # added to the failover time, within which a handover succeeds or is given up
COMMAND_TIMEOUT_S = (
    10.0  # a command takes a millisecond, but many triads may run on a small machine
)
SIGNAL_TIMEOUT_S = 5.0  # the kernel needs microseconds, unless the machine is out of memory

STDERR_FILE = "stderr.txt"

BOOTSTRAP_CODE = (
    "import sys; sys.path[:] = {path!r}; from fakeserver.runtime.main import run_child;"
    " sys.exit(run_child({listener!r}))"
)
"""The child searches modules in the same folders as this process."""


def node_error(settings: NodeSettings, what: str) -> FakeTriadError:
    """Return an error about a node. ``what`` completes the sentence, for example "is down."."""
    return FakeTriadError(f"The {settings.role} {what}".rstrip())


def startup_error(settings: NodeSettings, message: str, detail: str = "") -> FakeTriadError:
    """Return the error for a node that did not start, with its own ``message`` if it left one."""
    default = (
        f"The {settings.role} at {format_server_name(settings.address)} did not start{detail}."
    )
    return FakeTriadError(message or default)


class SubprocessNode:
    """The process of one node. It exists from ``launch`` to ``kill`` or ``stop``.

    ``is_in_process``: whether a command is faster than an HTTP request.
    """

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
        self.settings = settings
        self._port = port
        self._spawner = spawner
        self._reaper = reaper
        self._find_fork_server = fork_server
        self._process: subprocess.Popen[bytes] | ForkedProcess | None = None
        self._is_paused = self._is_ready = False
        self._stdout_buffer = b""
        self._last_command_id = self._last_id_before_launch = 0
        self._responses: dict[int, dict[str, Any]] = {}
        # A thread that waits for its reply also stores the replies for other threads.
        self._lock = threading.RLock()

    @property
    def is_running(self) -> bool:
        """Whether the process runs or is frozen."""
        process = self._process  # another thread may be ending it
        return process is not None and process.poll() is None

    @property
    def is_paused(self) -> bool:
        """Whether the process is frozen by ``pause``."""
        return self.is_running and self._is_paused

    @property
    def pid(self) -> int | None:
        """The process id; None while there is no process."""
        process = self._process
        return process.pid if process is not None and process.poll() is None else None

    @property
    def exit_message(self) -> str:
        """What the node wrote to stderr since its last start: why it ended by itself, if so."""
        try:
            path = Path(self.settings.folder) / STDERR_FILE
            return path.read_text(encoding="utf-8", errors="replace").strip()
        except FileNotFoundError:
            return ""

    def launch(self, faults: Sequence[Fault] = ()) -> None:
        """Start the process with these faults, without waiting. Call ``wait_ready`` next."""
        # Loaded late, so that the fork server starts earlier.
        from fakeserver.faults.catalog import to_json

        self._clean_up_process()
        self._is_paused = self._is_ready = False
        with self._lock:
            self._stdout_buffer = b""
            self._responses.clear()
            self._last_id_before_launch = self._last_command_id
        folder = Path(self.settings.folder)
        folder.mkdir(parents=True, exist_ok=True)
        with open(folder / STDERR_FILE, "wb") as stderr:
            self._process, parent = self._start_process(stderr.fileno())
        start = {
            "settings": self.settings.to_json(),
            "parent": parent,
            "faults": [to_json(fault) for fault in faults],
        }
        self._write_line(self._process, json.dumps(start))
        if self._reaper is not None:
            self._reaper.add(self._process.pid)

    def _start_process(self, stderr: int) -> tuple[subprocess.Popen[bytes] | ForkedProcess, int]:
        """Start a process for the node. Return it and the process id of its parent."""
        listener = self._port.hand_over()
        try:
            server = self._find_fork_server()
            if server is not None and listener is not None:
                try:
                    return server.spawn(stderr, listener.fileno()), server.pid
                except ForkServerError:
                    pass  # continue as without a fork server
            return self._spawner.call(lambda: self._spawn(stderr, listener)), os.getpid()
        finally:
            if listener is not None:
                # Otherwise the port would accept connections after the node has ended.
                listener.close()

    def _spawn(self, stderr: int, listener: socket.socket | None) -> subprocess.Popen[bytes]:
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
        """Wait until the node serves its port. Raises FakeTriadError if it ended instead."""
        process = self._process
        assert process is not None
        assert process.stdout is not None
        guard = threading.Timer(START_TIMEOUT_S, process.kill)
        guard.name = "fakeserver start guard"
        guard.start()
        try:
            line = process.stdout.readline()
        finally:
            guard.cancel()
            guard.join()
        if line.strip() != b"ready":
            process.wait(SIGNAL_TIMEOUT_S)
            self._clean_up_process()
            detail = f": exit code {process.returncode}, no message"
            raise startup_error(self.settings, self.exit_message, detail)
        self._is_ready = True

    # --- commands ---------------------------------------------------------------------------------

    def execute(self, name: str, /, **arguments: object) -> dict[str, Any]:
        """Send a command (see ``runtime.commands``), and return the reply.

        Raises:
            ValueError: an argument is invalid.
            NotImplementedError: the fault is not supported here.
            FakeTriadError: the node has ended, or did not reply in time.
        """
        return self.receive(self.send(name, **arguments))

    def send(self, name: str, /, **arguments: object) -> int:
        """Send a command without waiting. Return the number to pass to ``receive``."""
        with self._lock:
            process = self._process
            # Before the node is ready, another thread reads its output.
            if process is None or not self._is_ready:
                raise node_error(self.settings, "is down.")
            self._last_command_id += 1
            command = {"command": name, "number": self._last_command_id, **arguments}
            self._write_line(process, json.dumps(command))
            return self._last_command_id

    def receive(self, number: int, *, timeout_s: float = COMMAND_TIMEOUT_S) -> dict[str, Any]:
        """Return the reply to a command, within ``limit_s`` seconds. Raises like ``execute``."""
        deadline = now_s() + timeout_s
        with self._lock:
            if number <= self._last_id_before_launch:
                raise node_error(self.settings, "has ended. It was started again.")
            while number not in self._responses:
                reply = json.loads(self._read_line(deadline))
                self._responses[reply["number"]] = reply
            reply = self._responses.pop(number)
        if "error" in reply:
            raise (NotImplementedError if reply["is_unsupported"] else ValueError)(reply["error"])
        return dict(reply)

    def _read_line(self, deadline: float) -> bytes:
        while b"\n" not in self._stdout_buffer:
            process = self._process
            if process is None or process.stdout is None:
                raise node_error(self.settings, "is down.")
            descriptor = process.stdout.fileno()
            if not wait_readable(descriptor, max(deadline - now_s(), 0.0)):
                raise node_error(self.settings, "did not reply to a command in time.")
            chunk = os.read(descriptor, 65536)
            if not chunk:
                raise node_error(self.settings, f"has ended. {self.exit_message}")
            self._stdout_buffer += chunk
        line, _, self._stdout_buffer = self._stdout_buffer.partition(b"\n")
        return line

    # --- signals ----------------------------------------------------------------------------------

    def kill_nowait(self) -> None:
        """Send SIGKILL, which also ends a frozen process, without waiting."""
        if self._process is not None:
            self._process.kill()

    def kill(self) -> None:
        """Send SIGKILL. On return, the process has ended and its port refuses connections."""
        self.kill_nowait()
        if self._process is not None:
            self._process.wait(SIGNAL_TIMEOUT_S)
        self._clean_up_process()

    def stop(self) -> None:
        """Stop the node gracefully. On a timeout, kill it and raise FakeTriadError."""
        if self._process is None or not self.is_running:
            self._clean_up_process()
            return
        limit_s = STOP_TIMEOUT_S + self.settings.failover_s
        self._write_line(self._process, "stop")
        # The timeout of Popen.wait never comes while freezegun stops the time.
        process = self._process
        deadline = now_s() + limit_s
        while process.poll() is None:
            if now_s() > deadline:
                self.kill()
                raise node_error(
                    self.settings, f"was killed: it did not stop within {limit_s:g} s."
                )
            time.sleep(0.001)
        self._clean_up_process()

    def pause(self) -> None:
        """Freeze the process. On return, it is frozen."""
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
            raise node_error(self.settings, "is down; only a running node can be frozen.")
        set_frozen(process, is_frozen=is_frozen)
        if sys.platform == "linux":  # macOS has no waitid before Python 3.13
            self._wait_for_state_change(process, os.WSTOPPED if is_frozen else os.WCONTINUED)

    @staticmethod
    def _wait_for_state_change(process: subprocess.Popen[bytes] | ForkedProcess, flag: int) -> None:
        """Wait until the kernel reports that the process has stopped or continued."""
        deadline = now_s() + SIGNAL_TIMEOUT_S
        check: Callable[[int], bool] = partial(poll_state_change, process.pid)
        if isinstance(process, ForkedProcess):
            check = process.poll_state_change
        while not check(flag):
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
            # If the process has ended, the caller notices that when it waits.
            if not is_closed_pipe(error):
                raise

    def _clean_up_process(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        if self._reaper is not None:
            self._reaper.remove(process.pid)
        # Another thread may be reading a reply. It notices the end of the process, and then the
        # number of the descriptor may be used again.
        with self._lock:
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    with suppress(OSError):  # a last command that the node did not read
                        pipe.close()
