"""Freeze a program with PyInstaller."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.support.processes.children import ROOT


def build_with_pyinstaller(directory: Path, *options: str) -> Path:
    """Freeze ``directory/program.py``, and return the executable's path."""
    run_python(
        *("-m", "PyInstaller", *options, "--name", "program", "--paths", str(ROOT)),
        *("--distpath", str(directory / "dist"), "--workpath", str(directory / "build")),
        *("--specpath", str(directory), str(directory / "program.py")),
    )
    output_path = directory / "dist" / "program"
    return output_path / "program" if output_path.is_dir() else output_path


def run_python(*arguments: object) -> None:
    """Run the current interpreter with these arguments, and assert that it succeeds."""
    # With PySide6, PyInstaller would otherwise pack the system's OpenSSL instead of conda's.
    libraries = [f"{sys.base_prefix}/lib", os.environ.get("LD_LIBRARY_PATH")]
    environment = os.environ | {"LD_LIBRARY_PATH": os.pathsep.join(filter(None, libraries))}
    command = [sys.executable, *map(str, arguments)]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-2000:] + result.stderr[-2000:]
