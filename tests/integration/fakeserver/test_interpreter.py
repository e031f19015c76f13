"""Test that a frozen or embedding program that makes a FakeTriad starts no copy of itself."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from fakeserver import FakeTriad, FakeTriadError
from fakeserver.backends.interpreter import NODE_PROCESS_VARIABLE, find_interpreter

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: the stub is a script of sh"),
]

COPIES_LIMIT = 8

STUB = f"""#!/bin/sh
# Ignores its arguments and runs itself, like an embedding program.
echo started >> {{log}}
[ "$(wc -l < {{log}})" -gt {COPIES_LIMIT} ] && exit 1
exec {{python}} {{program}} "$0"
"""

PROGRAM = """
import sys
sys.executable = sys.argv[1]
from fakeserver import FakeTriad, FakeTriadError
try:
    with FakeTriad(features={"X": 1}):
        print("a triad")
except FakeTriadError as error:
    print(error)
"""


def stub(folder: Path, name: str) -> tuple[Path, Path]:
    """Write an executable that logs each start; return its path and the log."""
    log, program, executable = folder / "log", folder / "program.py", folder / name
    log.touch()
    program.write_text(PROGRAM, "utf-8")
    executable.write_text(STUB.format(log=log, python=sys.executable, program=program), "utf-8")
    executable.chmod(0o755)
    return executable, log


def starts(log: Path) -> int:
    """Return how often the stub was started."""
    return len(log.read_text("utf-8").splitlines())


@pytest.mark.parametrize("name", ["riskmodel", "Pythonista", "pypylon-viewer"])
def test_a_program_that_embeds_python_starts_no_process(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its executable is not a Python interpreter."""
    executable, log = stub(tmp_path, name)
    monkeypatch.setattr(sys, "executable", str(executable))
    with pytest.raises(FakeTriadError, match=f"'{name}' is not a Python") as refused:
        FakeTriad(features={"X": 1}).__enter__()
    assert "in_process=True" in refused.value.advice
    assert starts(log) == 0


@pytest.mark.parametrize(
    "name",
    ["python", "Python", "pythonw.exe", "python_d.exe", "python3.14t", "python3-dbg", "pypy3.10"],
)
def test_the_names_of_interpreters_are_known(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """As CPython, PyPy and the distributions call them."""
    monkeypatch.setattr(sys, "executable", name)
    assert find_interpreter() == name


@pytest.mark.parametrize("place, name", [("sys", "frozen"), ("__main__", "__compiled__")])
def test_a_frozen_program_starts_no_process(
    place: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PyInstaller, cx_Freeze and Nuitka mark it so; the program's name is irrelevant."""
    executable, log = stub(tmp_path, "python3")
    monkeypatch.setattr(sys, "executable", str(executable))
    monkeypatch.setattr(sys.modules[place], name, True, raising=False)
    with pytest.raises(FakeTriadError, match="application is frozen"):
        FakeTriad(features={"X": 1}).__enter__()
    assert starts(log) == 0


def test_a_frozen_program_can_run_its_nodes_in_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """The workaround that the error recommends works."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with FakeTriad(features={"X": 1}, in_process=True) as triad:
        assert triad.wait_for_master(timeout=10).is_master


@pytest.mark.long
def test_a_program_named_python_that_runs_itself_does_not_fork_endlessly(tmp_path: Path) -> None:
    """An environment variable marks child processes, and a marked process starts none."""
    executable, log = stub(tmp_path, "python3")
    done = subprocess.run(
        [executable], capture_output=True, text=True, check=False, timeout=50, cwd=Path.cwd()
    )
    assert done.returncode == 0
    assert "a triad" not in done.stdout
    assert 1 <= starts(log) <= 1 + 2 * 3  # itself, and for each role a fork server and a node


def test_the_command_line_refuses_in_a_marked_process() -> None:
    """``python -m fakeserver`` inside an embedding program.

    It runs as a process of its own, since it installs signal handlers.
    """
    done = subprocess.run(
        [sys.executable, "-m", "fakeserver", "--feature", "X=1"],
        env=os.environ | {NODE_PROCESS_VARIABLE: "1"},
        capture_output=True,
        text=True,
        check=False,
        timeout=50,
    )
    assert done.returncode == 2
    assert "in_process=True" in done.stderr
