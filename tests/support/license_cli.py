"""Sample input and a runner for tests of ``palclient license``."""

from __future__ import annotations

import pytest

from palclient import cli

TRIAD_LICENSE_OPTIONS = [
    "--servers",
    "27000@lic1,27000@lic2,27000@lic3",
    "--hostids",
    "0A0027000001,0A0027000002,0A0027000003",
    "--feature",
    "RISK_IND80=5",
    "--expires",
    "2030-12-31",
    "--version",
    "8.0",
    "--primary-is-master",
]
NODE_LOCKED_LINE = "FEATURE DRAW acme 2.0 permanent uncounted HOSTID=ANY"
LINE_UNTIL_JUNE_2040 = NODE_LOCKED_LINE.replace("permanent", "30-jun-2040")


def run_license(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, str, str]:
    """Run ``palclient license``, and return (exit code, stdout, stderr)."""
    exit_code = cli.main(["license", *arguments])
    captured = capsys.readouterr()
    return exit_code, captured.out, captured.err
