"""Run Windows programs from a test on Linux."""

import os
import subprocess

from tests.support.processes.children import ROOT

WINE = ROOT / "tools/wine.sh"


def to_wine_path(path):
    """Convert a Linux path to a Windows one. Wine maps the root directory to drive Z."""
    return "Z:" + str(path).replace("/", "\\")


def call_wine(*arguments, environment=None):
    """Run a command through tools/wine.sh, and return the completed process."""
    return subprocess.run(
        [WINE, *arguments],
        env=os.environ | (environment or {}),
        capture_output=True,
        text=True,
        timeout=1500,
        check=False,
    )


def run_in_wine(*arguments, environment=None):
    """Run a command through tools/wine.sh, assert that it succeeds, and return its output."""
    result = call_wine(*arguments, environment=environment)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout
