"""A FakeTriad in a frozen or embedding application must not start copies of that application."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from fakeserver import FakeTriad, FakeTriadError
from fakeserver.backends.interpreter import NODE_PROCESS_VARIABLE, find_interpreter
from tests.support.processes.children import FAST_HEARTBEAT_S
from tests.support.processes.scripts import quote_path

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: the stub is a script of sh"),
]

MAX_STARTS = 9

STUB_SCRIPT = f"""#!/bin/sh
# Ignores its arguments and runs itself, like an embedding program.
echo started >> {{log}}
[ "$(wc -l < {{log}})" -gt {MAX_STARTS} ] && exit 1
exec {{python}} {{program}} "$0"
"""

PROGRAM = """
import sys
sys.executable = sys.argv[1]
from fakeserver import FakeTriad, FakeTriadError
from fakeserver.backends import launcher
launcher.NEEDS_REAPER = True  # as on macOS
try:
    with FakeTriad(features={"X": 1}):
        print("a triad")
except FakeTriadError as error:
    print(error)
"""


def write_stub_executable(directory: Path, name: str) -> tuple[Path, Path]:
    """Imitate an application that embeds Python; return its path and the log of its starts."""
    log = directory / "log"
    program = directory / "program.py"
    executable = directory / name
    log.touch()
    program.write_text(PROGRAM, "utf-8")
    executable.write_text(
        STUB_SCRIPT.format(
            log=quote_path(log), python=quote_path(sys.executable), program=quote_path(program)
        ),
        "utf-8",
    )
    executable.chmod(0o755)
    return executable, log


def count_starts(log: Path) -> int:
    """Return how often the stub was started."""
    return len(log.read_text("utf-8").splitlines())


@pytest.mark.parametrize("name", ["riskmodel", "Pythonista", "pypylon-viewer"])
def test_non_python_executable_raises_without_being_started(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In an application that embeds Python, ``sys.executable`` is the application itself."""
    executable, log = write_stub_executable(tmp_path, name)
    monkeypatch.setattr(sys, "executable", str(executable))
    with pytest.raises(FakeTriadError, match=f"'{name}' is not a Python") as exc_info:
        FakeTriad(features={"X": 1}).__enter__()
    assert "in_process=True" in exc_info.value.advice
    assert count_starts(log) == 0


@pytest.mark.parametrize(
    "name",
    ["python", "Python", "pythonw.exe", "python_d.exe", "python3.14t", "python3-dbg", "pypy3.10"],
)
def test_find_interpreter_accepts_common_python_names(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", name)
    assert find_interpreter() == name


@pytest.mark.parametrize("module_name, marker", [("sys", "frozen"), ("__main__", "__compiled__")])
def test_frozen_application_raises_without_being_started(
    module_name: str, marker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PyInstaller, cx_Freeze and Nuitka set a marker, which overrides the executable's name."""
    executable, log = write_stub_executable(tmp_path, "python3")
    monkeypatch.setattr(sys, "executable", str(executable))
    monkeypatch.setattr(sys.modules[module_name], marker, True, raising=False)
    with pytest.raises(FakeTriadError, match="application is frozen"):
        FakeTriad(features={"X": 1}).__enter__()
    assert count_starts(log) == 0


def test_frozen_application_can_run_nodes_in_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        assert triad.wait_for_master(timeout=10).is_master


@pytest.mark.long
def test_application_named_python_does_not_start_itself_endlessly(tmp_path: Path) -> None:
    """An application that embeds Python may be ``sys.executable``, which is used to start nodes.

    The stub imitates one: it ignores its arguments and starts a FakeTriad, which runs the stub
    again. An environment variable marks these child processes, and stops the recursion.
    """
    executable, log = write_stub_executable(tmp_path, "python3")
    result = subprocess.run(
        [executable], capture_output=True, text=True, check=False, timeout=50, cwd=Path.cwd()
    )
    assert result.returncode == 0
    assert "did not start" in result.stdout
    assert "started as a node process" not in result.stdout  # Printed by the copies.
    # Itself, the reaper, and for each role a fork server and a node.
    assert 1 <= count_starts(log) <= 2 + 2 * 3


@pytest.mark.long(each_python=True)
def test_fakeserver_command_refuses_to_run_inside_node_process() -> None:
    """The command runs in a subprocess here, because it installs signal handlers."""
    result = subprocess.run(
        [sys.executable, "-m", "fakeserver", "--feature", "X=1"],
        env=os.environ | {NODE_PROCESS_VARIABLE: "1"},
        capture_output=True,
        text=True,
        check=False,
        timeout=50,
    )
    assert result.returncode == 2
    assert "in_process=True" in result.stderr
