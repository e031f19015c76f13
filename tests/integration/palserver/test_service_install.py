"""``palserver service``: installing a systemd unit and its account. systemctl is stubbed."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from palclient import PalError
from palserver.cli import main
from palserver.install import account, systemd
from tests.integration.palserver.helpers import init_and_issue_license, needs_root
from tests.support.privileges import unprivileged_directory
from tests.support.systems import needs_posix

pytestmark = pytest.mark.real


@pytest.fixture
def unit_dir(tmp_path_factory, monkeypatch):
    """Install systemd units in a temporary directory, and make systemctl do nothing."""
    monkeypatch.setattr(systemd, "UNIT_DIR", tmp_path_factory.mktemp("units"))
    monkeypatch.setattr(systemd, "_systemctl", lambda *_: None)
    return systemd.UNIT_DIR


@needs_root
def test_install_creates_account_and_makes_it_owner_of_server_key(server, unit_dir, monkeypatch):
    """Files that are world-readable or outside the license directory still belong to root."""
    key_file = init_and_issue_license(server)
    accounts = {}
    monkeypatch.setattr(account, "_find_uid", accounts.get)

    # Replace useradd with a stub that assigns UID 990.
    monkeypatch.setattr(subprocess, "run", lambda command, **_: accounts.update({command[-1]: 990}))
    server.license_file.chmod(0o644)
    outside_file = unit_dir / "access.txt"
    outside_file.write_text("0123456789abcdef0123456789abcdef\n")
    outside_file.chmod(0o600)
    flags = ["--license", str(key_file.parent), "--user", "pal", "--access-keys", str(outside_file)]

    # Without --install, nothing changes.
    assert main(["service", *flags]) == 0
    assert accounts == {}
    assert key_file.stat().st_uid == 0
    assert main(["service", "--install", *flags]) == 0
    assert [path.stat().st_uid for path in (key_file, server.license_file, outside_file)] == [
        990,
        0,
        0,
    ]


@needs_root
@pytest.mark.usefixtures("unit_dir")
def test_failed_install_names_file_that_account_cannot_read(server, monkeypatch, capsys):
    """The license is in a directory that only root can enter, such as root's home directory."""

    def systemctl(verb, *_):
        if verb == "restart":
            raise PalError("It has failed.")

    monkeypatch.setattr(systemd, "_systemctl", systemctl)
    # The installer also checks its executable, so use one that every account can read.
    monkeypatch.setattr("sys.executable", "/bin/sh")
    server.license_file.parent.chmod(0o700)
    assert (
        main(["service", "--install", "--license", str(server.license_file), "--user=nobody"]) == 1
    )
    assert f"nobody cannot read {server.license_file}." in capsys.readouterr().err


@needs_posix("units of systemd")
def test_frozen_executable_installs_reinstalls_and_uninstalls_service(
    server, unit_dir, monkeypatch
):
    monkeypatch.setattr("sys.frozen", True, raising=False)
    monkeypatch.setattr("sys.executable", "/opt/Acme CAM/palserver")
    for _ in range(2):
        assert main(["service", "--install", "--license", str(server.license_file)]) == 0
    unit = Path(unit_dir, "palserver.service").read_text()
    assert '\nExecStart="/opt/Acme CAM/palserver" run --license ' in unit
    assert '\nExecReload="/opt/Acme CAM/palserver" reread ' in unit
    assert main(["service", "--uninstall"]) == 0


@needs_posix("units of systemd")
@pytest.mark.parametrize("directory", ["Ann's", 'a"b', "a\\b"])
def test_service_rejects_executable_path_with_quote_or_backslash(directory, monkeypatch, capsys):
    """systemd cannot start such a path, however it is quoted."""
    monkeypatch.setattr("sys.executable", f"/opt/{directory}/palserver")
    assert main(["service", "--license", "/etc/palserver"]) == 2
    assert "Move it" in capsys.readouterr().err


@pytest.mark.long(each_python=True)
@needs_posix("units of systemd")
@pytest.mark.usefixtures("unit_dir")
@pytest.mark.usefixtures("plain_unit_program")
def test_install_succeeds_with_warning_if_server_key_is_missing(server, capsys):
    """This happens if the license was saved in a different directory than the key."""
    key_file = init_and_issue_license(server)
    install_command = ["service", "--install", "--license", str(server.license_file)]
    capsys.readouterr()
    assert main(install_command) == 0
    assert capsys.readouterr().err == ""
    key_file.unlink()
    assert main(install_command) == 0
    assert "put the matching server.pem" in capsys.readouterr().err


@needs_root
@pytest.mark.usefixtures("unit_dir")
def test_install_warns_if_account_cannot_read_server_key(server, monkeypatch, capsys):
    """Another user (UID 990) ran ``init``, so root can read the key but the service cannot."""
    # The installer also checks its executable, so use one that every account can read.
    monkeypatch.setattr("sys.executable", "/bin/sh")
    with unprivileged_directory() as directory:
        server.license_file = directory / "license.dat"
        os.chown(key_file := init_and_issue_license(server), 990, -1)
        assert main(["service", "--install", "--license", str(directory), "--user=nobody"]) == 0
    assert f"nobody cannot read {key_file}," in capsys.readouterr().err


@needs_posix("units of systemd")
@pytest.mark.usefixtures("plain_unit_program")
def test_service_accepts_domain_account_and_rejects_invalid_user_name(run_command):
    assert (
        "\nUser=svc@corp.example\n" in run_command("service", "--user", "svc@corp.example").output
    )
    assert "letters, digits or" in run_command("service", "--user", "a b%n").output


@pytest.mark.long(each_python=True)
@needs_posix("units of systemd")
@pytest.mark.usefixtures("plain_unit_program")
def test_only_first_install_warns_of_occupied_port(server, unit_dir, capsys):
    """Afterwards, the port may be occupied by the service itself."""
    server.start()
    install_command = ["service", "--install", "--license", str(server.license_file)]
    assert main(install_command) == 0
    assert re.search(f"Warning: .*port {server.port} .*already in use", capsys.readouterr().err)
    assert (unit_dir / "palserver.service").exists()
    assert main(install_command) == 0
    assert "already in use" not in capsys.readouterr().err
