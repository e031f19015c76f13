"""Test ``palclient exec`` in a container that is started and stopped as in Kubernetes.

Linux namespaces imitate the documented conditions: the command is PID 1, the root file system is
read-only, and the user has no name or home directory. To stop a container, kubelet runs its
``preStop`` hook, sends SIGTERM to PID 1, and later sends SIGKILL.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import Client
from tests.support.processes.children import WAIT_FOR_STDIN_CODE, PythonProcess, wait_until
from tests.system.clusters.recipes import (
    FEATURE,
    THREE_SEAT_TRIAD,
    assert_seats_checked_in,
    assert_seats_expire,
    seats_in_use,
    start_module,
)

CONTAINER_PREFIX = (
    *("env", "--unset=HOME", "unshare"),
    *("--mount", "--pid", "--mount-proc", "--fork", "--kill-child"),
    *("sh", "-c", 'mount -o remount,bind,ro / && exec "$@"', "sh"),
    *("unshare", "--user", "--map-user=12345", "--map-group=12345"),
)


@cache
def has_containers() -> bool:
    """Whether this user can create the namespaces of a container."""
    return (
        sys.platform == "linux"
        and subprocess.run([*CONTAINER_PREFIX, "true"], capture_output=True, check=False).returncode
        == 0
    )


pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif("not has_containers()", reason="needs Linux, and root for its namespaces"),
    THREE_SEAT_TRIAD,
]

PROGRAM = (
    """
import os, signal, subprocess, sys, time
def on_signal(number, frame):
    os.write(1, f"got {signal.Signals(number).name}\\n".encode())
    if number == signal.SIGTERM and sys.argv[1] != "stubborn":
        sys.exit(3)
signal.signal(signal.SIGTERM, on_signal)
signal.signal(signal.SIGUSR1, on_signal)
print(os.getppid(), os.getuid(), os.access("/", os.W_OK), "HOME" in os.environ, flush=True)
"""
    + WAIT_FOR_STDIN_CODE
    + """
if sys.argv[1] == "orphan":
    # The shell exits before its background process does.
    command = ["sh", "-c", "sleep 0.1 >/dev/null & echo $!"]
    orphan = subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout.strip()
    while os.path.exists(f"/proc/{orphan}"):
        time.sleep(0.05)
"""
)


def start_container(triad: FakeTriad, directory: Path, behavior: str = "") -> PythonProcess:
    """Run the test application under ``palclient exec``, which is PID 1 of a new container.

    With ``behavior`` "stubborn" it ignores SIGTERM, and with "orphan" it orphans a process.
    """
    exec_args = ["exec", FEATURE, "--wait", "inf", "--ttl", "1", "--on-loss", "stop", "--"]
    return start_module(
        triad,
        directory,
        "palclient",
        *exec_args,
        sys.executable,
        "-c",
        PROGRAM,
        behavior,
        command_prefix=CONTAINER_PREFIX,
    )


def init_pid(child: PythonProcess) -> int:
    """Return the host's pid for the container's PID 1."""
    children = Path(f"/proc/{child.pid}/task/{child.pid}/children")
    wait_until(lambda: bool(children.read_text()), "the container has a process")
    return int(children.read_text())


def test_exec_as_pid_1_forwards_signals_and_releases_seat(triad: FakeTriad, tmp_path: Path) -> None:
    """SIGTERM has no default action for PID 1, so palclient has to forward it."""
    with start_container(triad, tmp_path) as child:
        # The application prints its parent pid, its uid, and whether / is writable and HOME is set.
        assert child.wait_for_line("") == "1 12345 False False"
        assert seats_in_use(triad) == 1

        # Imitate a preStop hook that tells the application to save its results.
        enter_container = ["nsenter", f"--target={init_pid(child)}", "--pid", "--mount"]
        subprocess.run([*enter_container, "sh", "-c", "kill -USR1 1"], check=True)
        child.wait_for_line("got SIGUSR1")
        assert seats_in_use(triad) == 1

        # The application exits with 3 on SIGTERM.
        os.kill(init_pid(child), signal.SIGTERM)
        assert child.wait_for_exit() == 3
        assert_seats_checked_in(triad)


def test_seat_expires_when_container_is_killed_after_grace_period(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """The application ignores SIGTERM. Killing PID 1 then kills every process in the container."""
    with start_container(triad, tmp_path, "stubborn") as child:
        child.wait_for_line("")
        os.kill(init_pid(child), signal.SIGTERM)
        child.wait_for_line("got SIGTERM")
        os.kill(init_pid(child), signal.SIGKILL)
        assert_seats_expire(triad)


@pytest.mark.triad(features={FEATURE: 1})
def test_terminated_container_leaves_queue(triad: FakeTriad, tmp_path: Path) -> None:
    """The container is waiting for the only seat, which another client holds."""
    with (
        Client(triad.servername) as other_client,
        other_client.checkout(FEATURE),
        start_container(triad, tmp_path) as queued_container,
    ):
        wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "the second waits")
        os.kill(init_pid(queued_container), signal.SIGTERM)
        assert queued_container.wait_for_exit() == 128 + signal.SIGTERM
        assert triad.usage()["features"][0]["queued"] == 0


def test_exec_as_pid_1_reaps_orphans(triad: FakeTriad, tmp_path: Path) -> None:
    """Otherwise zombies would fill the container's process table."""
    with start_container(triad, tmp_path, "orphan") as child:
        child.wait_for_line("")
        # The application now orphans a process, and exits only once that has been reaped.
        child.send_line()
        assert child.wait_for_exit() == 0
