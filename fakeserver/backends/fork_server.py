"""Start node processes quickly by forking them from a fork server (Linux only).

The server, ``fork_server_main``, starts with the first triad, is shared by all triads of this
process, and exits with it. Other platforms start a new interpreter for each node.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import cache
from typing import Any, BinaryIO

from fakeserver.backends.interpreter import build_node_environment, find_interpreter
from fakeserver.backends.parent_death import module_search_path

BOOTSTRAP_CODE = (
    "import sys; sys.path[:] = {path!r}; from fakeserver.backends.fork_server_main import main;"
    " main({owner})"
)
RESPONSE_TIMEOUT_S = 20.0  # The first response has to wait for all imports.
KILLED_EXIT_CODE = -9  # Reported for a node that died with its fork server.


class ForkServerError(Exception):
    """The fork server has exited, is not responding, or cannot fork."""


class ForkServer:
    """The client side of the fork server. Thread-safe, but not fork-safe."""

    def __init__(self) -> None:
        """Start the fork server, with a control socket as its stdin. Raises OSError on failure."""
        python = find_interpreter()
        self._lock = threading.Lock()
        self._control, child_socket = socket.socketpair()
        self._control.settimeout(RESPONSE_TIMEOUT_S)
        code = BOOTSTRAP_CODE.format(path=module_search_path(), owner=os.getpid())
        try:
            self._process = subprocess.Popen(
                [python, "-c", code],
                stdin=child_socket.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                env=build_node_environment(),
                start_new_session=True,
            )
        except OSError:
            self._control.close()
            raise
        finally:
            child_socket.close()
        self.pid = self._process.pid
        # A finalizer, so that the server is also killed at interpreter exit.
        self.close = weakref.finalize(self, _kill_server, self._control, self._process, os.getpid())

    @property
    def is_alive(self) -> bool:
        """Whether the server can fork nodes. Always False in a forked copy of this process."""
        return self.close.alive and self._process.poll() is None

    def spawn(self, stderr: int, listener: int) -> ForkedProcess:
        """Fork a node process with pipes for stdin and stdout. It then waits for its settings.

        Raises:
            ForkServerError: the fork server has exited or cannot fork.
            OSError: this process cannot open more files.
        """
        # Always close the child's ends of the pipes, but close ours only on failure.
        with ExitStack() as child_ends, ExitStack() as parent_ends:
            stdin, stdin_writer = os.pipe()
            child_ends.callback(os.close, stdin)
            commands = parent_ends.enter_context(open(stdin_writer, "wb"))
            stdout_reader, stdout = os.pipe()
            child_ends.callback(os.close, stdout)
            responses = parent_ends.enter_context(open(stdout_reader, "rb"))
            pid = self.request({"do": "fork"}, (stdin, stdout, stderr, listener))["pid"]
            node = ForkedProcess(self, pid, stdin=commands, stdout=responses)
            parent_ends.pop_all()
        return node

    def request(
        self, request: dict[str, object], descriptors: Sequence[int] = ()
    ) -> dict[str, Any]:
        """Send a request to the fork server and return its response. Raises ForkServerError."""
        with self._lock:
            try:
                response = self._exchange(json.dumps(request).encode() + b"\n", descriptors)
            except BaseException as error:  # Includes KeyboardInterrupt.
                # Shut the server down, or the next request would receive this one's response.
                self.close()
                if isinstance(error, OSError):
                    raise ForkServerError from error
                raise
        result: dict[str, Any] = json.loads(response)
        if "error" in result:
            raise ForkServerError(result["error"])
        return result

    def _exchange(self, line: bytes, descriptors: Sequence[int]) -> bytes:
        """Send one line and any file descriptors to the fork server, and read one line back."""
        if sys.platform == "linux":
            sent = socket.send_fds(self._control, [line], descriptors)
            self._control.sendall(line[sent:])
        response = b""
        while not response.endswith(b"\n"):
            chunk = self._control.recv(4096)
            if not chunk:
                raise ForkServerError
            response += chunk
        return response


class ForkedProcess:
    """A child of the fork server, with a subset of the ``subprocess.Popen`` interface."""

    _pidfd: int

    def __init__(self, server: ForkServer, pid: int, *, stdin: BinaryIO, stdout: BinaryIO) -> None:
        self.pid = pid
        self.stdin = stdin
        self.stdout = stdout
        self.returncode: int | None = None
        self._server = server
        self._lock = threading.Lock()
        if sys.platform == "linux":
            self._pidfd = os.pidfd_open(pid)  # The PID is valid until we reap the process.
        weakref.finalize(self, os.close, self._pidfd)

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is still running."""
        with self._lock:
            if self.returncode is None and self._wait_for_exit(0):
                try:
                    # Only the parent, which is the fork server, can collect the exit code.
                    response = self._server.request({"do": "reap", "pid": self.pid})
                    self.returncode = int(response["code"])
                except ForkServerError:
                    self.returncode = KILLED_EXIT_CODE
            return self.returncode

    def wait(self, timeout: float) -> int:
        """Wait up to ``timeout`` seconds for the exit. Raises subprocess.TimeoutExpired."""
        if self.returncode is None:
            self._wait_for_exit(timeout)
        code = self.poll()
        if code is None:
            raise subprocess.TimeoutExpired("a node", timeout)
        return code

    def _wait_for_exit(self, timeout_s: float) -> bool:
        if sys.platform == "linux":
            poller = select.poll()  # Not shared, because several threads may be waiting.
            poller.register(self._pidfd, select.POLLIN)
            if not poller.poll(timeout_s * 1000):
                return False
        return True

    def send_signal(self, signum: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None and sys.platform == "linux":
            with suppress(ProcessLookupError):  # It has just exited.
                signal.pidfd_send_signal(self._pidfd, signum)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(-KILLED_EXIT_CODE)

    def poll_state_change(self, flag: int) -> bool:
        """Return whether the process has stopped (WSTOPPED), continued (WCONTINUED) or exited."""
        try:
            return self.returncode is not None or bool(
                self._server.request({"do": "changed", "pid": self.pid, "flag": flag})["changed"]
            )
        except ForkServerError:
            return True


def shared_fork_server() -> ForkServer | None:
    """Return this process's fork server, starting it if needed, or None if it is unavailable."""
    if sys.platform == "linux" and _has_pidfd():
        with _get_process_lock(os.getpid()), suppress(OSError):
            if not _start_fork_server(os.geteuid()).is_alive:
                _start_fork_server.cache_clear()
            return _start_fork_server(os.geteuid())
    return None


@cache
def _start_fork_server(_user: int) -> ForkServer:
    """Start one fork server per user ID, since we cannot kill another user's processes."""
    return ForkServer()


@cache
def _get_process_lock(_pid: int) -> threading.Lock:
    """Return one lock per PID, because a lock inherited through a fork may be held forever."""
    return threading.Lock()


@cache
def _has_pidfd() -> bool:
    """Whether the system has pidfds (Linux 5.3 or later). A Python from conda may lack them."""
    if sys.platform == "linux" and hasattr(signal, "pidfd_send_signal"):
        with suppress(OSError, AttributeError):
            os.close(os.pidfd_open(os.getpid()))
            return True
    return False


def _kill_server(control: socket.socket, process: subprocess.Popen[bytes], owner_pid: int) -> None:
    """Kill the fork server and its nodes, unless we are only a forked copy of its owner."""
    if os.getpid() == owner_pid:
        process.kill()  # Closing ``control`` is not enough, since a fork may hold a copy.
        process.wait()
    control.close()
