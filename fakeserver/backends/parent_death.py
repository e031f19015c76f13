"""End every node process when the process that started it ends, for any reason.

Each node reads a pipe from its parent, and exits when the pipe is closed. A frozen process
(SIGSTOP) reads nothing. On Linux the kernel kills it when its parent ends. Other POSIX systems use
a small process, the reaper. On Windows each node is in a job object that ends with its parent.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import TypeVar

T = TypeVar("T")

REAPER_PROGRAM = """
import os, signal, sys
pids = set()
for line in sys.stdin:
    pid = int(line)
    pids.add(pid) if pid > 0 else pids.discard(-pid)
for pid in pids:
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
"""
"""The program of the reaper. It reads process ids from stdin; a negative id removes one.

At the end of stdin it kills the processes that remain.
"""

NEEDS_REAPER = os.name == "posix" and sys.platform != "linux"

EXIT_TIMEOUT_S = 5.0  # reaper and spawner thread have nothing left to do at that point


def poll_state_change(pid: int, flag: int) -> bool:
    """Whether a child has stopped (WSTOPPED), continued (WCONTINUED) or ended. Does not reap it."""
    if sys.platform == "linux":
        if os.waitid(os.P_PID, pid, flag | os.WNOHANG | os.WNOWAIT | os.WEXITED) is None:
            return False
        os.waitid(os.P_PID, pid, flag | os.WNOHANG)
    return True


def module_search_path() -> list[str]:
    """Return ``sys.path`` for a process that starts in another folder.

    Entries that imports ignore are left out: those that are not strings, and relative paths if the
    current folder is gone.
    """
    found = []
    for each in sys.path:
        if isinstance(each, str):
            with suppress(FileNotFoundError):
                found.append(str(Path(each).absolute()))
    return found


class SpawnerThread:
    """Starts processes from one thread that runs until ``close`` or the end of this process.

    For Linux, the parent of a process is the thread that started it. A user's thread may end long
    before the triad does.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._work, name="fakeserver spawner", daemon=True)
        self._start_lock = threading.Lock()

    def call(self, start: Callable[[], T]) -> T:
        """Run ``start`` on the thread. Return its result or raise its exception. Blocks."""
        with self._start_lock:
            if self._thread.ident is None:
                # Started on first use, because a fork server makes this thread unnecessary.
                self._thread.start()
        future: Future[T] = Future()
        self._calls.put(lambda: _run_into_future(future, start))
        return future.result()

    def close(self) -> None:
        """End the thread. On Linux, the processes that it started end with it."""
        if self._thread.ident is not None:
            self._calls.put(None)
            self._thread.join(EXIT_TIMEOUT_S)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()


def _run_into_future(future: Future[T], start: Callable[[], T]) -> None:
    try:
        future.set_result(start())
    except BaseException as error:  # noqa: BLE001
        # Not swallowed: ``call`` raises it.
        future.set_exception(error)


class OrphanReaper:
    """Kills the registered processes when this one ends, where the kernel does not do that."""

    def __init__(self) -> None:
        command = [sys.executable, "-I", "-S", "-c", REAPER_PROGRAM]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)

    def add(self, pid: int) -> None:
        """Register a process."""
        self._write(pid)

    def remove(self, pid: int) -> None:
        """Remove a process that was reaped. Its process id may be reused."""
        self._write(-pid)

    def close(self) -> None:
        """Kill the registered processes, and end the reaper."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait(timeout=EXIT_TIMEOUT_S)

    def _write(self, number: int) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(b"%d\n" % number)
        self._process.stdin.flush()
