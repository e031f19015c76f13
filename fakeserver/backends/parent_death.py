"""Ensure that node processes never outlive their parent, however it exits.

A node exits when the pipe from its parent closes, but a frozen (SIGSTOP) node cannot notice that.
On Linux, the kernel kills it when the parent dies. Other POSIX systems use a small reaper process,
and Windows uses a job object.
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

from fakeserver.backends.interpreter import build_node_environment, find_interpreter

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
"""Reads PIDs from stdin, and kills those processes at EOF. A negated PID unregisters one."""

NEEDS_REAPER = os.name == "posix" and sys.platform != "linux"

EXIT_TIMEOUT_S = 5.0  # For the reaper and the spawner thread, which are idle by then.


def poll_state_change(pid: int, flag: int) -> bool:
    """Check, without reaping, if a child stopped (WSTOPPED), continued (WCONTINUED) or exited."""
    if sys.platform == "linux":
        if os.waitid(os.P_PID, pid, flag | os.WNOHANG | os.WNOWAIT | os.WEXITED) is None:
            return False
        os.waitid(os.P_PID, pid, flag | os.WNOHANG)
    return True


def module_search_path() -> list[str]:
    """Return ``sys.path`` as absolute paths, for a child with a different working directory.

    Omits entries that imports ignore anyway: non-strings, and relative paths if the current
    directory has been deleted.
    """
    paths = []
    for entry in sys.path:
        if isinstance(entry, str):
            with suppress(FileNotFoundError):
                paths.append(str(Path(entry).absolute()))
    return paths


class SpawnerThread:
    """Starts subprocesses from a dedicated, long-lived thread.

    Linux sends the parent-death signal when the *thread* that started a process exits, and a user's
    thread may exit long before the triad is closed.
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
        """Stop the thread. On Linux, this kills the processes that it started."""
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
        # ``SpawnerThread.call`` re-raises it.
        future.set_exception(error)


class OrphanReaper:
    """Kills the registered processes when this one exits, on platforms that do not do so.

    If an application named ``python`` embeds Python, the reaper is a copy of that application,
    which may exit early or keep running. Neither may hide the error with which the nodes then fail.
    """

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [find_interpreter(), "-I", "-S", "-c", REAPER_PROGRAM],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            env=build_node_environment(),
            start_new_session=True,
        )

    def add(self, pid: int) -> None:
        """Register a process."""
        self._write(pid)

    def remove(self, pid: int) -> None:
        """Unregister a reaped process, since its PID may be reused."""
        self._write(-pid)

    def close(self) -> None:
        """Kill the registered processes, and wait for the reaper to exit."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(timeout=EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def _write(self, number: int) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(b"%d\n" % number)
