"""Run programs that use palclient as child processes and observe them from outside.

Tests see what a child prints and the seats that the servers count.

A child reports its progress by printing lines, which ``wait_for_line`` reads. It continues when it gets
a line on its standard input.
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
from typing import Self

ROOT = Path(__file__).resolve().parents[3]
WAIT_TIMEOUT_S = 45.0
POLL_INTERVAL_S = 0.005

# At the default heartbeat a triad loses its master, and soon its leases, when a busy machine stalls
# for 0.4 s. Tests of other things choose one of these.
SLOW_HEARTBEAT_S = 2.0
"""A heartbeat for tests that wait for no failover, renewal or expiry."""
FAST_HEARTBEAT_S = 0.4
"""A heartbeat for tests that do; a failover takes 1.6 s."""

WAIT_FOR_STDIN_CODE = """
import select, sys
while not select.select([sys.stdin], [], [], 0.05)[0]:
    pass
sys.stdin.readline()
"""
"""Source that waits for a line, for a program that gets signals meanwhile. POSIX only.

If a signal comes just before a blocking call, Python runs its handler only after the call.
"""


def wait_until(
    condition: Callable[[], bool], description: str, timeout_s: float = WAIT_TIMEOUT_S
) -> None:
    """Poll a condition until a deadline."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"not within {timeout_s:g} s: {description}"
        time.sleep(POLL_INTERVAL_S)


def clean_environment(more: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return our environment without palclient's variables and with the sources on the path."""
    kept = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PALCLIENT_", "NO_COLOR", "FORCE_COLOR"))
    }
    # Benchmarks run outside pytest, and must measure the start of a program as users have it.
    folders = [ROOT, ROOT / "tests/support/child_site"] if "PYTEST_VERSION" in kept else [ROOT]
    path = os.pathsep.join(map(str, folders))
    return kept | {"PYTHONPATH": path, "PYTHONUNBUFFERED": "1"} | dict(more or {})


def hold_until_lost(servername: str) -> None:
    """Hold a seat until its lease ends: the work of a process pool's worker."""
    from palclient import checkout

    lease = checkout("F", servers=servername)
    sys.stdout.write("held\n")
    sys.stdout.flush()
    lease.wait_lost(2 * WAIT_TIMEOUT_S)


def pytest_basetemp_option(folder: Path) -> str:
    """Return the option that keeps the temporary files of a child's pytest in ``folder``.

    Without it, the child ends by deleting what earlier runs of pytest have left on this machine.
    After ``make test`` those are so many files that the child can exceed its time limit.
    """
    return f"--basetemp={folder / 'temporary'}"


class PythonProcess:
    """A running Python program. The end of the ``with`` block kills it if it still runs.

    ``program`` is its source, or with ``module`` the name of a module to run; ``said`` holds its
    lines so far. ``command_prefix`` is a command that runs another one in its own process.
    """

    def __init__(
        self,
        program: str,
        *arguments: str,
        module: bool = False,
        environment: Mapping[str, str] | None = None,
        command_prefix: Sequence[str] = (),
    ) -> None:
        command = [
            *command_prefix,
            sys.executable,
            *(["-m", program] if module else ["-c", program]),
            *arguments,
        ]
        self.process = subprocess.Popen(
            command,
            env=clean_environment(environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.stdout_lines: list[str] = []
        self.stderr = ""
        self._lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._threads = [
            threading.Thread(target=read, name="child-output", daemon=True)
            for read in (self._read_lines, self._read_talk)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.process.kill()
        self.wait_for_exit()

    @property
    def pid(self) -> int:
        """The process id."""
        return self.process.pid

    def wait_for_line(self, words: str) -> str:
        """Return the next line that contains these words."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                line = self._lines.get(timeout=max(0.01, deadline - time.monotonic()))
            except queue.Empty:
                raise AssertionError(
                    f"it did not say {words!r}; it said {self.stdout_lines}"
                ) from None
            assert line is not None, (
                f"it ended before {words!r}; it said {self.stdout_lines} and complained: {self._talk()}"
            )
            self.stdout_lines.append(line)
            if words in line:
                return line

    def send_line(self, line: str = "") -> None:
        """Write one line to its standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait_for_exit(self, timeout_s: float = WAIT_TIMEOUT_S) -> int:
        """Wait for its end and return the exit code."""
        code = self.process.wait(timeout_s)
        self._talk()
        for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
            assert stream is not None
            stream.close()
        while not self._lines.empty() and (line := self._lines.get()) is not None:
            self.stdout_lines.append(line)
        return code

    def _talk(self) -> str:
        for thread in self._threads:
            thread.join(WAIT_TIMEOUT_S)
            assert not thread.is_alive(), (
                f"{thread.name} did not end: somebody still holds the child's output"
            )
        return self.stderr

    def _read_lines(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)

    def _read_talk(self) -> None:
        assert self.process.stderr is not None
        self.stderr = self.process.stderr.read()
