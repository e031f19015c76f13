"""Check palclient with type checkers, as installed by a user."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
VALID_PROGRAM = ROOT / "tests" / "project" / "typed" / "application.py"
CHECKER_TIMEOUT_S = 120.0

INVALID_PROGRAM = """
from fakeserver import FakeTirad
from palclient import checkout, Client
with checkout("X", wait="long") as lease:
    lease.valid = True
Client(timeout="1")
Client(transport="http://lic1")
"""


def run_checker(checker: list[str], program: Path) -> tuple[int, str]:
    """Run a type checker in the program's directory, and return its exit code and output."""
    result = subprocess.run(
        [sys.executable, "-m", *checker, str(program)],
        cwd=program.parent,
        capture_output=True,
        text=True,
        timeout=CHECKER_TIMEOUT_S,
        check=False,
    )
    return result.returncode, result.stdout + result.stderr


MYPY = ["mypy", "--strict", "--no-incremental", "--config-file="]
PYRIGHT = ["pyright", "--pythonpath", sys.executable]
CHECKERS = [
    pytest.param(MYPY, id="mypy"),
    pytest.param(
        PYRIGHT,
        id="pyright",
        marks=pytest.mark.skipif(
            shutil.which("node") is None or importlib.util.find_spec("pyright") is None,
            reason="needs pyright and Node.js",
        ),
    ),
]


@pytest.mark.slow
@pytest.mark.timeout(CHECKER_TIMEOUT_S)
@pytest.mark.parametrize("checker", CHECKERS)
def test_strict_type_checker_accepts_valid_and_rejects_invalid_usage(
    checker: list[str], tmp_path: Path
) -> None:
    program = tmp_path / "application.py"
    program.write_text("# pyright: strict\n" + VALID_PROGRAM.read_text("utf-8"), "utf-8")
    exit_code, output = run_checker(checker, program)
    assert exit_code == 0, output

    # This program has five mistakes, including a misspelled import.
    invalid_program = tmp_path / "wrong.py"
    invalid_program.write_text(INVALID_PROGRAM, "utf-8")
    exit_code, output = run_checker(checker, invalid_program)
    assert exit_code == 1
    # Both checkers print "error:" for each mistake, but not in their summary.
    assert output.count("error:") >= 5, output
    assert "FakeTirad" in output
