"""Run Python programs in child processes, and wait for their effects.

A child reports its progress by printing lines, which the test reads with ``wait_for_line``. A child
that pauses on standard input continues when the test calls ``send_line``.
"""

from __future__ import annotations

import os
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

ROOT = Path(__file__).resolve().parents[3]
WAIT_TIMEOUT_S = 45.0
POLL_INTERVAL_S = 0.005

# With the default heartbeat interval, a 0.4 s stall on a busy machine costs a fake triad its
# master, and soon its leases. Tests that are not about that interval use one of these instead.
SLOW_HEARTBEAT_S = 2.0
"""The heartbeat interval for tests that do not wait for a failover, renewal or expiry."""
FAST_HEARTBEAT_S = 0.4
"""The heartbeat interval for tests that wait for such an event. A failover takes 1.6 s."""

WAIT_FOR_STDIN_CODE = """
import select, sys
while not select.select([sys.stdin], [], [], 0.05)[0]:
    pass
sys.stdin.readline()
"""
"""Code that waits for a line on standard input while staying responsive to signals. POSIX only.

It polls because Python delays the handler of a signal that arrives just before a blocking call.
"""


def wait_until(
    condition: Callable[[], bool], description: str, timeout_s: float = WAIT_TIMEOUT_S
) -> None:
    """Poll ``condition`` until it is true. On timeout, fail with ``description``."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {timeout_s:g} s: {description}"
        time.sleep(POLL_INTERVAL_S)


def clean_environment(overrides: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return a child's environment: no palclient settings, and this repository on PYTHONPATH."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PALCLIENT_", "NO_COLOR", "FORCE_COLOR"))
    }
    # Benchmarks run outside pytest. They omit child_site to measure the startup that users get.
    directories = (
        [ROOT, ROOT / "tests/support/child_site"] if "PYTEST_VERSION" in inherited else [ROOT]
    )
    python_path = os.pathsep.join(map(str, directories))
    return inherited | {"PYTHONPATH": python_path, "PYTHONUNBUFFERED": "1"} | dict(overrides or {})


def bypass_launcher(
    command: Sequence[str | Path], environment: Mapping[str, str] = os.environ
) -> dict[str, Any]:
    """Return ``Popen``'s ``args`` and ``env`` for a Python child that the test signals or kills.

    In a Windows virtual environment, python.exe is a launcher. It has its own process ID, ignores
    console events, and is dead before the interpreter when it is killed.
    """
    if sys.platform == "win32" and command[0] == sys.executable != sys._base_executable:
        command = [sys._base_executable, *command[1:]]
        environment = {**environment, "__PYVENV_LAUNCHER__": sys.executable}
    return {"args": command, "env": environment}


def hold_until_lost(servername: str) -> None:
    """Check out a seat and block until the lease is lost. Used as a process pool task."""
    from palclient import checkout

    lease = checkout("F", servers=servername)
    sys.stdout.write("held\n")
    sys.stdout.flush()
    lease.wait_lost(2 * WAIT_TIMEOUT_S)


def pytest_basetemp_option(directory: Path) -> str:
    """Return the option that puts a nested pytest run's temporary files under ``directory``.

    Without it, pytest deletes the files of earlier runs when it exits. After ``make test``, there
    are so many that the nested run can time out.
    """
    return f"--basetemp={directory / 'temporary'}"


class PythonProcess:
    """A Python child process with captured output. Leaving the ``with`` block kills it.

    ``program`` is source code, or a module name if ``module`` is true. ``command_prefix`` is a
    wrapper such as ``env`` or ``setsid`` that execs Python in the same process.

    ``stdout_lines`` holds the lines read so far. It and ``stderr`` are complete after
    `wait_for_exit`.
    """

    def __init__(
        self,
        program: str,
        *arguments: str,
        module: bool = False,
        environment: Mapping[str, str] | None = None,
        command_prefix: Sequence[str] = (),
    ) -> None:
        """Start Python on ``program``: source code, or a module name if ``module`` is true."""
        command = [
            *command_prefix,
            sys.executable,
            *(["-m", program] if module else ["-c", program]),
            *arguments,
        ]
        self.process = subprocess.Popen(
            **bypass_launcher(command, clean_environment(environment)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.stdout_lines: list[str] = []
        self.stderr = ""
        self._unread_lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._reader_threads = [
            threading.Thread(target=read, name="child-output", daemon=True)
            for read in (self._read_stdout, self._read_stderr)
        ]

    def __enter__(self) -> Self:
        for thread in self._reader_threads:
            thread.start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.process.kill()
        self.wait_for_exit()

    @property
    def pid(self) -> int:
        """The child's process ID."""
        return self.process.pid

    def wait_for_line(self, text: str) -> str:
        """Read standard output until a line contains ``text``, and return that line."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                line = self._unread_lines.get(timeout=max(0.01, deadline - time.monotonic()))
            except queue.Empty:
                raise AssertionError(
                    f"timed out waiting for {text!r}; stdout: {self.stdout_lines}"
                ) from None
            assert line is not None, (
                f"exited before printing {text!r}; stdout: {self.stdout_lines};"
                f" stderr: {self._wait_for_stderr()}"
            )
            self.stdout_lines.append(line)
            if text in line:
                return line

    def send_line(self, line: str = "") -> None:
        """Write a line to the child's standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait_for_exit(self, timeout_s: float = WAIT_TIMEOUT_S) -> int:
        """Wait for the child to exit, collect its remaining output, and return its exit code."""
        exit_code = self.process.wait(timeout_s)
        self._wait_for_stderr()
        for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
            assert stream is not None
            stream.close()
        while not self._unread_lines.empty() and (line := self._unread_lines.get()) is not None:
            self.stdout_lines.append(line)
        return exit_code

    def _wait_for_stderr(self) -> str:
        """Wait until both output pipes reach EOF, and return the standard error text."""
        for thread in self._reader_threads:
            thread.join(WAIT_TIMEOUT_S)
            assert not thread.is_alive(), (
                f"{thread.name} is still reading: another process holds the child's output open"
            )
        return self.stderr

    def _read_stdout(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._unread_lines.put(line.rstrip("\n"))
        self._unread_lines.put(None)  # marks EOF

    def _read_stderr(self) -> None:
        assert self.process.stderr is not None
        self.stderr = self.process.stderr.read()
