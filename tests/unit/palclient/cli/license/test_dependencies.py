"""``palclient license`` when the cryptography package is missing or outdated."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from palclient.errors import ConfigError
from palclient.licenses.file.signing import require_cryptography
from tests.support.license_cli import TRIAD_LICENSE_OPTIONS

MAIN_WITHOUT_CRYPTOGRAPHY = """
import sys
sys.modules["cryptography"] = None
from palclient.cli import main
sys.exit(main(sys.argv[1:]))
"""
ROOT = str(Path(__file__).parents[5])


def run_without_cryptography(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run ``palclient license`` in a subprocess that cannot import cryptography."""
    return subprocess.run(
        [sys.executable, "-c", MAIN_WITHOUT_CRYPTOGRAPHY, "license", *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
        env={**os.environ, "PYTHONPATH": ROOT},
    )


def test_missing_cryptography_gives_install_hint(license_dat: Path) -> None:
    process = run_without_cryptography("new", "other.dat", *TRIAD_LICENSE_OPTIONS)
    assert process.returncode == 2  # ExitCode.USAGE
    assert "pip install cryptography" in process.stderr
    assert not Path("other.dat").exists()

    # lint still works, unless it is asked to verify signatures.
    process = run_without_cryptography("lint", str(license_dat), "--on", "2030-01-01")
    assert process.returncode == 0
    assert process.stdout == "no errors, no warnings.\n"
    assert process.stderr == "Signatures were not checked. Run: pip install cryptography\n"
    assert run_without_cryptography("lint", str(license_dat), "--key", "key.pem").returncode == 2


def test_outdated_cryptography_raises_config_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Linux distribution may ship a version without ``public_bytes_raw``."""
    monkeypatch.delattr(Ed25519PublicKey, "public_bytes_raw")
    with pytest.raises(ConfigError, match=r"cryptography.* too old"):
        require_cryptography()


def test_lint_runs_with_standard_library_only(license_dat: Path) -> None:
    """Client machines may have no packages installed, which ``python -I -S`` imitates."""
    program = (
        "import sys; sys.path.insert(0, sys.argv.pop(1)); from palclient.cli import main;"
        " sys.exit(main(sys.argv[1:]))"
    )
    command = [
        sys.executable,
        "-I",
        "-S",
        "-c",
        program,
        ROOT,
        "license",
        "lint",
        str(license_dat),
        "--on",
        "2030-01-01",
    ]
    process = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert process.returncode == 0
    assert process.stdout == "no errors, no warnings.\n"
