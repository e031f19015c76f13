"""``palclient exec`` in a container, as Kubernetes starts and ends it.

No cluster runs here. The conditions are those of its documentation: the command is process 1, the
root file system is read-only, the user has neither a name nor a home. To end a container, kubelet
runs the ``preStop`` hook in it, sends SIGTERM to process 1, and later SIGKILL.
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
from tests.system.clusters.recipes import FEATURE, TRIAD, check_ending, in_use, start

IN_CONTAINER = (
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
        and subprocess.run([*IN_CONTAINER, "true"], capture_output=True, check=False).returncode
        == 0
    )


pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif("not has_containers()", reason="needs Linux, and root for its namespaces"),
    TRIAD,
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
    # The shell ends before the process that it has started.
    command = ["sh", "-c", "sleep 0.1 >/dev/null & echo $!"]
    orphan = subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout.strip()
    while os.path.exists(f"/proc/{orphan}"):
        time.sleep(0.05)
"""
)


def container(triad: FakeTriad, folder: Path, kind: str = "") -> PythonProcess:
    """Return a container with the command of the page."""
    own = ["exec", FEATURE, "--wait", "inf", "--ttl", "1", "--on-loss", "stop", "--"]
    return start(
        triad,
        folder,
        "palclient",
        *own,
        sys.executable,
        "-c",
        PROGRAM,
        kind,
        command_prefix=IN_CONTAINER,
    )


def process_1(child: PythonProcess) -> int:
    """Return the process id that process 1 of the container has outside."""
    children = Path(f"/proc/{child.pid}/task/{child.pid}/children")
    wait_until(lambda: bool(children.read_text()), "the container has a process")
    return int(children.read_text())


def test_a_container_is_ended(triad: FakeTriad, tmp_path: Path) -> None:
    """SIGTERM has no default action for process 1, so palclient has to pass it on."""
    with container(triad, tmp_path) as child:
        assert child.wait_for_line("") == "1 12345 False False"
        assert in_use(triad) == 1
        # A preStop hook: it can tell the program to save its results.
        inside = ["nsenter", f"--target={process_1(child)}", "--pid", "--mount"]
        subprocess.run([*inside, "sh", "-c", "kill -USR1 1"], check=True)
        child.wait_for_line("got SIGUSR1")
        assert in_use(triad) == 1
        os.kill(process_1(child), signal.SIGTERM)
        assert child.wait_for_exit() == 3
        check_ending(triad, "`palclient exec`", "SIGTERM or another signal that can be caught")


def test_a_container_exceeds_its_grace_period(triad: FakeTriad, tmp_path: Path) -> None:
    """All its processes end with process 1."""
    with container(triad, tmp_path, "stubborn") as child:
        child.wait_for_line("")
        os.kill(process_1(child), signal.SIGTERM)
        child.wait_for_line("got SIGTERM")
        os.kill(process_1(child), signal.SIGKILL)
        check_ending(triad, "`palclient exec`", "SIGKILL, or the machine fails")


@pytest.mark.triad(features={FEATURE: 1})
def test_a_container_that_waits_for_a_seat_is_ended(triad: FakeTriad, tmp_path: Path) -> None:
    """It gives up its place in the queue."""
    with (
        Client(triad.servername) as colleague,
        colleague.checkout(FEATURE),
        container(triad, tmp_path) as second,
    ):
        wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "the second waits")
        os.kill(process_1(second), signal.SIGTERM)
        assert second.wait_for_exit() == 128 + signal.SIGTERM
        assert triad.usage()["features"][0]["queued"] == 0


def test_process_1_reaps_what_the_program_leaves_behind(triad: FakeTriad, tmp_path: Path) -> None:
    """Else ended processes would fill the process table of the container."""
    with container(triad, tmp_path, "orphan") as child:
        child.wait_for_line("")
        child.send_line()
        assert child.wait_for_exit() == 0
