"""Test the parent monitor, for platforms whose kernel does not end orphaned processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from fakeserver.backends.parent_death import OrphanReaper, SpawnerThread
from fakeserver.runtime.parent_link import watch_commands

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(
        os.name != "posix", reason="the reaper is for POSIX; Windows has no SIGSTOP"
    ),
]

LIMIT_S = 45.0
IDLE = [sys.executable, "-I", "-S", "-c", "import sys; sys.stdin.read()"]


@contextmanager
def idle_process() -> Iterator[subprocess.Popen[bytes]]:
    """Run an idle process for the duration of the block."""
    with subprocess.Popen(IDLE, stdin=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def test_the_parent_monitor_kills_only_the_remaining_nodes() -> None:
    """No process is left behind.

    A process that was removed is left alone.
    """
    with idle_process() as frozen, idle_process() as running, idle_process() as removed:
        os.kill(frozen.pid, signal.SIGSTOP)
        reaper = OrphanReaper()
        for process in (frozen, running, removed):
            reaper.add(process.pid)
        reaper.remove(removed.pid)
        reaper.close()
        assert frozen.wait(LIMIT_S) == -signal.SIGKILL
        assert running.wait(LIMIT_S) == -signal.SIGKILL
        assert removed.poll() is None


def test_commands_are_read_line_by_line_until_the_pipe_ends() -> None:
    """A node reads its parent's commands; the reading thread ends with the pipe."""
    reading, writing = os.pipe()
    lines: list[str] = []
    ended = threading.Event()
    thread = watch_commands(reading, on_line=lines.append, on_eof=ended.set)
    os.write(writing, b"stop\nst")
    os.write(writing, b"op\nunfinished")
    os.close(writing)
    thread.join(LIMIT_S)
    os.close(reading)
    assert lines == ["stop", "stop"]
    assert ended.is_set() is True
    assert thread.is_alive() is False


def test_the_thread_that_starts_processes_ends_when_it_is_closed() -> None:
    """Each thread has a name, an owner and a test that it ends.

    What a start raises, the caller gets.
    """
    spawner = SpawnerThread()
    name = spawner.call(lambda: threading.current_thread().name)
    assert name.startswith("fakeserver ")
    assert name in {thread.name for thread in threading.enumerate()}
    with pytest.raises(ZeroDivisionError):
        spawner.call(lambda: 1 / 0)
    spawner.close()
    assert name not in {thread.name for thread in threading.enumerate()}
