"""``palclient license`` when the cryptography package is missing, broken or outdated."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from palclient.errors import ConfigError
from palclient.licenses.file import signing
from palclient.licenses.file.signing import new_key, require_cryptography, verify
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
    assert process.stderr.startswith("Signatures were not checked.")
    assert process.stderr.endswith("is not installed. Run: pip install cryptography\n")
    assert run_without_cryptography("lint", str(license_dat), "--key", "key.pem").returncode == 2
    process = run_without_cryptography("lint", str(license_dat), "--publisher-key", "ab" * 32)
    assert process.returncode == 2
    assert "pip install cryptography" in process.stderr


def test_outdated_cryptography_verifies_but_does_not_sign(monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian 12 ships version 38, which has no ``public_bytes_raw``."""
    key = new_key()
    signature = key.private.sign(b"text").hex()
    monkeypatch.delattr(Ed25519PublicKey, "public_bytes_raw")
    monkeypatch.setattr(Ed25519PrivateKey, "generate", lambda: SimpleNamespace(public_key=object))

    assert verify(key.public.hex(), signature, b"text")
    assert not verify(key.public.hex(), signature, b"altered")
    with pytest.raises(ConfigError, match=r"cryptography.* too old"):
        new_key()


@pytest.mark.parametrize(
    "cause",
    [
        ModuleNotFoundError("No module named '_cffi_backend'", name="_cffi_backend"),
        ImportError("DLL load failed while importing _rust"),
        ValueError("bad marshal data"),
        RuntimeError("The legacy provider failed to load"),
        type("PanicException", (BaseException,), {})("Python API call failed"),
    ],
)
def test_unloadable_cryptography_reports_cause(cause, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "_load_public_key", Mock(side_effect=cause))
    with pytest.raises(ConfigError, match=f"cannot be loaded: {cause}"):
        require_cryptography()


def test_exit_while_loading_cryptography_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "_load_public_key", Mock(side_effect=SystemExit))
    with pytest.raises(SystemExit):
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


@pytest.mark.parametrize(
    "cause",
    [
        UnsupportedAlgorithm("ed25519 is not supported by this version of OpenSSL."),
        ValueError("An Ed25519 public key is 32 bytes long"),
    ],
)
def test_refused_ed25519_is_blamed_on_fips_mode(cause, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "_load_public_key", Mock(side_effect=cause))
    with pytest.raises(ConfigError, match=r"Ed25519.*FIPS mode") as raised:
        verify("58" + "66" * 31, "00" * 64, b"text")
    assert "PyPI" in raised.value.advice
