"""Start node processes by forking them from a fork server (Linux only).

The fork server is started with the first triad, serves all triads of this process, and ends with
it. Its code is in ``fork_server_main``. Other systems start each node as a new process.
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
RESPONSE_TIMEOUT_S = 20.0  # the first reply comes after all imports
KILLED_EXIT_CODE = -9  # the exit code of a node that ended with its fork server


class ForkServerError(Exception):
    """The fork server has ended, does not reply, or cannot fork."""


class ForkServer:
    """The client side of the fork server. Thread-safe, but not for use in a fork."""

    def __init__(self) -> None:
        """Start the fork server. Raises OSError if that fails."""
        python = find_interpreter()
        self._lock = threading.Lock()
        self._control, theirs = socket.socketpair()
        self._control.settimeout(RESPONSE_TIMEOUT_S)
        command = [
            python,
            "-c",
            BOOTSTRAP_CODE.format(path=module_search_path(), owner=os.getpid()),
        ]
        nothing = subprocess.DEVNULL
        try:
            self._process = subprocess.Popen(
                command,
                stdin=theirs.fileno(),
                stdout=nothing,
                stderr=nothing,
                cwd="/",
                env=build_node_environment(),
                start_new_session=True,
            )
        except OSError:
            self._control.close()
            raise
        finally:
            theirs.close()
        self.pid = self._process.pid
        # Also called when the program exits.
        self.close = weakref.finalize(self, _kill_server, self._control, self._process, os.getpid())

    @property
    def is_alive(self) -> bool:
        """Whether nodes can be forked. False in a fork of this process, which is not the parent."""
        return self.close.alive and self._process.poll() is None

    def spawn(self, stderr: int, listener: int) -> ForkedProcess:
        """Fork a node process, which waits for its settings.

        Raises:
            ForkServerGone: the fork server has ended or cannot fork.
            OSError: this process cannot open more files.
        """
        with ExitStack() as theirs, ExitStack() as ours:
            stdin, stdin_writer = os.pipe()
            theirs.callback(os.close, stdin)
            commands = ours.enter_context(open(stdin_writer, "wb"))
            stdout_reader, stdout = os.pipe()
            theirs.callback(os.close, stdout)
            replies = ours.enter_context(open(stdout_reader, "rb"))
            pid = self.request({"do": "fork"}, (stdin, stdout, stderr, listener))["pid"]
            node = ForkedProcess(self, pid, stdin=commands, stdout=replies)
            ours.pop_all()
        return node

    def request(
        self, request: dict[str, object], descriptors: Sequence[int] = ()
    ) -> dict[str, Any]:
        """Send a request and return the reply. Raises ForkServerGone."""
        with self._lock:
            try:
                answer = self._exchange(json.dumps(request).encode() + b"\n", descriptors)
            except BaseException as error:  # includes KeyboardInterrupt
                # An interrupted exchange cannot be resumed: the next request would get this reply.
                self.close()
                if isinstance(error, OSError):
                    raise ForkServerError from error
                raise
        result: dict[str, Any] = json.loads(answer)
        if "error" in result:
            raise ForkServerError(result["error"])
        return result

    def _exchange(self, line: bytes, descriptors: Sequence[int]) -> bytes:
        if sys.platform == "linux":
            sent = socket.send_fds(self._control, [line], descriptors)
            self._control.sendall(line[sent:])
        answer = b""
        while not answer.endswith(b"\n"):
            chunk = self._control.recv(4096)
            if not chunk:
                raise ForkServerError
            answer += chunk
        return answer


class ForkedProcess:
    """A forked node process, with the methods of ``subprocess.Popen`` that are used here."""

    _pidfd: int

    def __init__(self, server: ForkServer, pid: int, *, stdin: BinaryIO, stdout: BinaryIO) -> None:
        self.pid = pid
        self.stdin = stdin
        self.stdout = stdout
        self.returncode: int | None = None
        self._server = server
        self._lock = threading.Lock()
        if sys.platform == "linux":
            self._pidfd = os.pidfd_open(pid)  # not reaped yet, so the process id is still valid
        weakref.finalize(self, os.close, self._pidfd)

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        with self._lock:
            if self.returncode is None and self._wait_for_exit(0):
                try:
                    self.returncode = int(
                        self._server.request({"do": "reap", "pid": self.pid})["code"]
                    )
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

    def _wait_for_exit(self, limit_s: float) -> bool:
        if sys.platform == "linux":
            end = select.poll()  # one for each call, because several threads may wait
            end.register(self._pidfd, select.POLLIN)
            if not end.poll(limit_s * 1000):
                return False
        return True

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has ended."""
        if self.poll() is None and sys.platform == "linux":
            with suppress(ProcessLookupError):  # it has just ended
                signal.pidfd_send_signal(self._pidfd, number)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(-KILLED_EXIT_CODE)

    def poll_state_change(self, flag: int) -> bool:
        """Whether the process has stopped (WSTOPPED), continued (WCONTINUED) or ended."""
        try:
            return self.returncode is not None or bool(
                self._server.request({"do": "changed", "pid": self.pid, "flag": flag})["changed"]
            )
        except ForkServerError:
            return True


def shared_fork_server() -> ForkServer | None:
    """Return the fork server of this process, or None if it cannot have one."""
    if sys.platform == "linux" and _has_pidfd():
        with _get_process_lock(os.getpid()), suppress(OSError):
            if not _start_fork_server(os.geteuid()).is_alive:
                _start_fork_server.cache_clear()
            return _start_fork_server(os.geteuid())
    return None


@cache
def _start_fork_server(_user: int) -> ForkServer:
    """Start one fork server for each user id: a process cannot kill those of another user."""
    return ForkServer()


@cache
def _get_process_lock(_pid: int) -> threading.Lock:
    return threading.Lock()


@cache
def _has_pidfd() -> bool:
    """Whether the system has pidfds (Linux 5.3 or later). A Python from conda may lack them."""
    if sys.platform == "linux" and hasattr(signal, "pidfd_send_signal"):
        with suppress(OSError, AttributeError):
            os.close(os.pidfd_open(os.getpid()))
            return True
    return False


def _kill_server(control: socket.socket, process: subprocess.Popen[bytes], owner: int) -> None:
    """Kill the fork server, and its nodes with it. Does nothing in a fork of this process."""
    if os.getpid() == owner:
        process.kill()  # a fork may hold a copy of ``control``, so closing it is not enough
        process.wait()
    control.close()
