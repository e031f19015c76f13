"""The Makefile leaves a virtual environment of Windows Python alone, as in Git Bash or WSL."""

import os
import shutil
import subprocess

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.systems import needs_posix
from tools.markdown import ROOT

pytestmark = [
    pytest.mark.real,
    needs_posix("the Makefile"),
    pytest.mark.skipif(not shutil.which("make"), reason="needs make"),
]


@pytest.fixture
def windows_python(tmp_path):
    """Imitate a clone in ``tmp_path``, and return the interpreter of its Windows environment."""
    for name in "Makefile", "tools/extra.mk", "pyproject.toml", "requirements/demo.txt":
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    python = tmp_path / ".venv/Scripts/python.exe"
    python.parent.mkdir(parents=True)
    python.touch()
    # With this file, even a dry run would delete an environment that has no bin/python.
    (tmp_path / ".venv/.ready").touch()
    return python


def dry_run_make(directory, *arguments):
    """Run make without its recipes, and without the settings of an outer ``make test``."""
    return subprocess.run(
        ["make", "--dry-run", *arguments],
        cwd=directory,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )


@pytest.mark.parametrize("target", ["demo", "test", "clean"])
def test_target_stops_beside_windows_environment(tmp_path, windows_python, target):
    result = dry_run_make(tmp_path, target)
    assert windows_python.exists()
    assert result.returncode == 2
    assert result.stdout == ""
    assert "docs/install.md" in result.stderr
    assert f"make VENV=.venv-wsl {target}" in result.stderr


def test_demo_uses_only_advised_directory(tmp_path, windows_python):
    result = dry_run_make(tmp_path, "VENV=.venv-wsl", "demo")
    assert windows_python.exists()
    assert result.returncode == 0
    assert "-m venv --clear .venv-wsl\n" in result.stdout
    assert ".venv-wsl/bin/palclient demo" in result.stdout
    assert ".venv" not in result.stdout.replace(".venv-wsl", "")
