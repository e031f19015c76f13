"""Fixtures that create license files with ``palclient license``."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient import cli, read_license_file
from palclient.issuing import PublisherKey
from palclient.licenses.file.signing import SignatureStatus, check_signature
from tests.support.license_cli import FIRST_ORDER, TRIAD_LICENSE_OPTIONS, OrderDesk, run_license


@pytest.fixture
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to an empty temporary directory, and return it."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def license_dat(working_directory: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """Create a triad's license.dat, signed with key.pem: 5 seats of RISK_IND80 until 2030-12-31."""
    PublisherKey.generate().save("key.pem")
    exit_code, out, _ = run_license(
        capsys, "new", "license.dat", *TRIAD_LICENSE_OPTIONS, "--key", "key.pem"
    )
    assert exit_code == 0
    assert "license.dat written, signed by " in out
    return working_directory / "license.dat"


@pytest.fixture
def license_command(tmp_path, monkeypatch, capsys):
    """Return a function that runs ``palclient license``, expects success, and returns the output.

    The working directory has a publisher key in key.pem.
    """
    monkeypatch.chdir(tmp_path)
    PublisherKey.generate().save("key.pem")

    def license_command(command):
        assert cli.main(["license", *command.split()]) == 0
        return capsys.readouterr()

    return license_command


@pytest.fixture
def sign_template(license_command):
    """Return a function that signs a template as out.lic, and returns the stderr lines."""

    def sign_template(template, codec="utf-8"):
        Path("template.txt").write_bytes(template.encode(codec))
        messages = license_command("sign template.txt out.lic --key key.pem").err.splitlines()
        license_file = read_license_file("out.lic")
        assert {check_signature(license_file, line) for line in license_file.features} == {
            SignatureStatus.VALID
        }
        return messages

    return sign_template


@pytest.fixture
def desk(working_directory, capsys):
    """A publisher who has issued the first order, and whose output has been read."""
    desk = OrderDesk(working_directory)
    desk.issue(FIRST_ORDER, like=None)
    capsys.readouterr()
    return desk
