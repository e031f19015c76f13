"""Freeze a program with PyInstaller."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.processes.children import ROOT


def by_pyinstaller(folder: Path, *options: str) -> Path:
    """Freeze with PyInstaller; return the program."""
    run(
        *("-m", "PyInstaller", *options, "--name", "program", "--paths", str(ROOT)),
        *("--distpath", str(folder / "dist"), "--workpath", str(folder / "build")),
        *("--specpath", str(folder), str(folder / "program.py")),
    )
    built = folder / "dist" / "program"
    return built / "program" if built.is_dir() else built


def run(*arguments: object) -> None:
    """Run a tool of this Python."""
    done = subprocess.run(
        [sys.executable, *map(str, arguments)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
