"""Check palclient with type checkers, as installed by a user."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = ROOT / "tests" / "project" / "typed" / "application.py"
LIMIT_S = 120.0

WRONG = """
from fakeserver import FakeTirad
from palclient import checkout, Client
with checkout("X", wait="long") as lease:
    lease.valid = True
Client(timeout="1")
Client(transport="http://lic1")
"""


def run_checker(checker: list[str], program: Path) -> tuple[int, str]:
    """Run a type checker in the user's place; return its exit code and output."""
    done = subprocess.run(
        [sys.executable, "-m", *checker, str(program)],
        cwd=program.parent,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


MYPY = ["mypy", "--strict", "--no-incremental", "--config-file="]
PYRIGHT = ["pyright", "--pythonpath", sys.executable]
CHECKERS = [
    pytest.param(MYPY, id="mypy"),
    pytest.param(
        PYRIGHT,
        id="pyright",
        marks=pytest.mark.skipif(
            shutil.which("node") is None or importlib.util.find_spec("pyright") is None,
            reason="pyright is a program for Node.js, and there is none here",
        ),
    ),
]


@pytest.mark.slow
@pytest.mark.timeout(LIMIT_S)
@pytest.mark.parametrize("checker", CHECKERS)
def test_a_users_program_passes_strict_type_checks(checker: list[str], tmp_path: Path) -> None:
    """Mypy --strict and pyright accept a correct program.

    They report the errors of an incorrect one.
    """
    program = tmp_path / "application.py"
    program.write_text("# pyright: strict\n" + PROGRAM.read_text("utf-8"), "utf-8")
    code, words = run_checker(checker, program)
    assert code == 0, words
    wrong = tmp_path / "wrong.py"
    wrong.write_text(WRONG, "utf-8")
    code, words = run_checker(checker, wrong)
    assert code == 1
    assert words.count("error") >= 5
    assert "FakeTirad" in words
