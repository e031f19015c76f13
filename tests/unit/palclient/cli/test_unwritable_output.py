"""A message that cannot be written changes neither what a command does, nor its exit code."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

FULL_DEVICE = Path("/dev/full")

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not FULL_DEVICE.exists(), reason="Linux only: /dev/full"),
]

LISTENERS = """
from palclient import Lost, Reacquired, Waiting
from palclient.cli.exec import make_loss_listener

on_event = make_loss_listener("F", None)
lost = Lost(lease_id="1", reason="it expired")
"""


def run_python(*arguments, unwritable):
    with FULL_DEVICE.open("wb") as device:
        return subprocess.run(
            [sys.executable, *arguments],
            **{"stdout": subprocess.PIPE, unwritable: device},
            env=os.environ | {"PYTHONUNBUFFERED": ""},
            check=False,
            timeout=60,
        )


@pytest.mark.parametrize(
    "call",
    [
        "on_event(Waiting(lease_id='1', position=1, of=1, reason='over-max'))",
        "on_event(lost); on_event(Reacquired(lease_id='1', grant=None, same_seat=False))",
        "on_event(Waiting(lease_id='1', position=1, of=1, reason='no-response'))",
    ],
    ids=["rule", "reacquired", "outage"],
)
def test_exec_keeps_exit_code(call):
    assert run_python("-c", LISTENERS + call, unwritable="stderr").returncode == 0


def test_exec_stops_job_after_loss():
    call = "make_loss_listener('F', lambda: print('stopped'))(lost)"
    result = run_python("-c", LISTENERS + call, unwritable="stderr")
    assert result.stdout == f"stopped{os.linesep}".encode()


def test_redirect_changes_files_after_warning(tmp_path):
    ini = tmp_path / "palclient.ini"
    ini.write_text("[License]\nSERVERNAME=1@old\n")
    report = tmp_path / "failed.csv"  # Combining it with a path causes the warning.
    report.write_text("path,status\n")
    flags = ["--to", "1@new", "--only-failed", report, "--journal", tmp_path / "journal"]
    run_python("-m", "palclient", "redirect", ini, *flags, unwritable="stdout")

    assert ini.read_text() == "[License]\nSERVERNAME=1@new\n"
