"""Test the parent monitor, for platforms whose kernel does not end orphaned processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from fakeserver.backends import parent_death
from fakeserver.backends.interpreter import NODE_PROCESS_VARIABLE
from fakeserver.backends.parent_death import OrphanReaper, SpawnerThread
from fakeserver.runtime.parent_link import watch_commands

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        os.name != "posix", reason="the reaper is for POSIX; Windows has no SIGSTOP"
    ),
]

WAIT_TIMEOUT_S = 45.0
IDLE_COMMAND = [sys.executable, "-I", "-S", "-c", "import sys; sys.stdin.read()"]


@contextmanager
def idle_process() -> Iterator[subprocess.Popen[bytes]]:
    """Run an idle process for the duration of the block."""
    with subprocess.Popen(IDLE_COMMAND, stdin=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def test_closing_reaper_kills_only_processes_still_registered() -> None:
    with idle_process() as frozen, idle_process() as running, idle_process() as removed:
        os.kill(frozen.pid, signal.SIGSTOP)
        reaper = OrphanReaper()
        for process in (frozen, running, removed):
            reaper.add(process.pid)
        reaper.remove(removed.pid)
        reaper.close()

        assert frozen.wait(WAIT_TIMEOUT_S) == -signal.SIGKILL
        assert running.wait(WAIT_TIMEOUT_S) == -signal.SIGKILL
        assert removed.poll() is None


def test_reaper_is_marked_as_node_process_and_may_exit_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The program imitates a copy of an embedding application, which FakeTriad then refuses."""
    program = f"import os; os._exit(7 * ({NODE_PROCESS_VARIABLE!r} in os.environ))"
    monkeypatch.setattr(parent_death, "REAPER_PROGRAM", program)
    with closing(OrphanReaper()) as reaper:
        assert reaper._process.wait(WAIT_TIMEOUT_S) == 7
        reaper.remove(os.getpid())


def test_closing_kills_reaper_that_keeps_running(monkeypatch: pytest.MonkeyPatch) -> None:
    """The program imitates a copy of an embedding application that shows its window."""
    monkeypatch.setattr(parent_death, "REAPER_PROGRAM", "import time; time.sleep(30)")
    monkeypatch.setattr(parent_death, "EXIT_TIMEOUT_S", 0.01)
    reaper = OrphanReaper()
    reaper.close()
    assert reaper._process.returncode == -signal.SIGKILL


def test_watch_commands_delivers_complete_lines_and_stops_at_eof() -> None:
    read_fd, write_fd = os.pipe()
    lines: list[str] = []
    eof_seen = threading.Event()
    thread = watch_commands(read_fd, on_line=lines.append, on_eof=eof_seen.set)
    os.write(write_fd, b"stop\nst")
    os.write(write_fd, b"op\nunfinished")
    os.close(write_fd)
    thread.join(WAIT_TIMEOUT_S)
    os.close(read_fd)

    assert lines == ["stop", "stop"]
    assert eof_seen.is_set() is True
    assert thread.is_alive() is False


def test_spawner_thread_runs_calls_propagates_errors_and_exits_on_close() -> None:
    spawner = SpawnerThread()
    thread_name = spawner.call(lambda: threading.current_thread().name)
    assert thread_name.startswith("fakeserver ")
    assert thread_name in {thread.name for thread in threading.enumerate()}
    with pytest.raises(ZeroDivisionError):
        spawner.call(lambda: 1 / 0)
    spawner.close()
    assert thread_name not in {thread.name for thread in threading.enumerate()}
