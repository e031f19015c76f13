"""Errors on the command line name options, not arguments of the Python API."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "command_line, expected",
    [
        ("palclient status --ini=", "--ini: "),
        ("palclient config --ini-name=", "--ini-name: "),
        ("palclient triad --heartbeat 0", "--heartbeat must be"),
        ("palclient triad --license x --feature F=1", "--feature: not allowed with"),
        ("fakeserver --feature F=1 --ttl 0.01", "--ttl 0.01 is too short for --heartbeat"),
    ],
)
def test_error_names_command_line_option_instead_of_python_argument(
    command_line: str, expected: str
) -> None:
    command = [sys.executable, "-m", *command_line.split()]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert result.returncode == 2
    assert expected in result.stderr
