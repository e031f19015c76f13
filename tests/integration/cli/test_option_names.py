"""Errors on the command line name options, not arguments of the Python API."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    "words, expected",
    [
        ("palclient status --ini=", "--ini: "),
        ("palclient config --ini-name=", "--ini-name: "),
        ("palclient triad --heartbeat 0", "--heartbeat must be"),
        ("palclient triad --license x --feature F=1", "--feature: not allowed with"),
        ("fakeserver --feature F=1 --ttl 0.01", "--ttl 0.01 is too short for --heartbeat"),
    ],
)
def test_the_option_is_named(words: str, expected: str) -> None:
    command = [sys.executable, "-m", *words.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 2
    assert expected in done.stderr
