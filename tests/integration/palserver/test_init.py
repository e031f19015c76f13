"""``palserver init``, and how the server uses the key that it creates."""

import os
import socket
import stat
import subprocess
from pathlib import Path

import pytest

from palclient import ConfigError, PalError, checkout
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.machine import EthernetHostId, machine_ids
from palserver.cli import init, main
from palserver.config.files.loader import fill_derived_settings, load_files
from palserver.config.host import machine
from palserver.config.settings import Settings
from palserver.install import account, systemd
from tests.support.privileges import unprivileged_directory
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import HOST
from tests.support.systems import needs_posix

pytestmark = pytest.mark.real

PUBLISHER_KEY = PublisherKey.generate()

needs_root = pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="needs root")


def init_and_issue_license(server, name=HOST):
    """Run ``palserver init``, issue a license for its request, and return the server's key file."""
    directory = server.license_file.parent
    assert main(["init", str(directory), "--name", name, "--port", str(server.port)]) == 0
    servers = [Server.from_request(directory / "request.json")]
    features = [Feature("F", seats=1)]
    text = issue_license(PUBLISHER_KEY, vendor=server.vendor, servers=servers, features=features)
    server.license_file.write_text(text)
    return directory / "server.pem"


def test_server_finds_key_from_init_and_signs_responses(server):
    key_file = init_and_issue_license(server)
    server.start()
    client_options = {
        "servers": server.servername,
        "publisher_keys": [PUBLISHER_KEY.public],
        "timeout": WAIT_TIMEOUT_S,
    }
    with checkout("F", **client_options):
        assert server.pool()["in_use"] == 1

    # A reread without the key fails, so the server keeps signing.
    key_file.unlink()
    assert "server.pem" in server.run_command("reread").stderr

    with checkout("F", **client_options):
        assert server.pool()["in_use"] == 1


def test_repeated_init_keeps_key_and_rewrites_request(tmp_path, capsys):
    directory = tmp_path / "new" / "Büro 1"
    assert main(["init", str(directory)]) == 0
    original_key = (directory / "server.pem").read_bytes()
    first_request = Server.from_request(directory / "request.json")
    assert first_request.name == socket.gethostname()
    assert first_request.port == 27000
    assert first_request.hostid == machine_ids()[0].hostid
    assert os.name == "nt" or stat.S_IMODE((directory / "server.pem").stat().st_mode) == 0o600
    assert main(["init", str(directory), "--name", "localhost", "--port", "27001"]) == 0

    second_request = Server.from_request(directory / "request.json")
    assert second_request.name == "localhost"
    assert second_request.port == 27001
    assert second_request.key == first_request.key
    assert (directory / "server.pem").read_bytes() == original_key

    captured = capsys.readouterr()
    assert "Kept the key" in captured.out
    assert "cannot reach localhost" in captured.err


@pytest.mark.parametrize(
    "flag", ["--name=27000@lic1", "--name=", "--name=a\nb", "--port=0", "--port=65536"]
)
def test_init_with_invalid_flag_creates_no_directory(tmp_path, flag):
    assert main(["init", str(tmp_path / "new"), flag]) == 2
    assert not (tmp_path / "new").exists()


def test_init_does_not_overwrite_corrupt_key(tmp_path, capsys):
    key_file = tmp_path / "server.pem"
    key_file.write_text("half of a key")
    # The second call passes the key file in place of the directory.
    assert main(["init", str(tmp_path)]) == main(["init", str(key_file)]) == 2
    assert "Move it elsewhere" in capsys.readouterr().err
    assert key_file.read_text() == "half of a key"
    assert not (tmp_path / "request.json").exists()


def test_init_warns_of_randomized_mac_address(tmp_path, monkeypatch, capsys):
    host_id = EthernetHostId(
        hostid="7A0000000002", interface="wlan0", is_stable=False, is_software_assigned=True
    )
    monkeypatch.setattr(init, "machine_ids", lambda: (host_id,))
    assert main(["init", str(tmp_path)]) == 0
    assert "7A0000000002 on wlan0 is randomized" in capsys.readouterr().err


def test_init_works_without_network_adapter_or_local_name(tmp_path, monkeypatch, capsys):
    """The name may belong to a router that forwards the port."""
    monkeypatch.setattr(init, "machine_ids", tuple)
    monkeypatch.setattr(init, "resolve_local_addresses", lambda _: [])
    assert main(["init", str(tmp_path), "--name", "lic1"]) == 0
    hostid = Server.from_request(tmp_path / "request.json").hostid
    assert hostid == f"HOSTNAME={socket.gethostname()}"
    assert "--listen 0.0.0.0" in capsys.readouterr().out


@pytest.mark.parametrize("is_damaged", [False, True])
def test_wrong_or_corrupt_server_key_is_ignored_with_warning(server, is_damaged):
    key_file = init_and_issue_license(server)
    key_file.unlink()
    if is_damaged:
        key_file.write_text("text")
    else:
        PublisherKey.generate().save(key_file)
    files = load_files(Settings(license=server.license_file, state_dir=server.state_dir))
    assert files.signer is None
    assert "put the matching server.pem" in files.alerts[0].text


@pytest.mark.parametrize(
    "name, address, flags",
    [
        ("lic1", "127.0.1.1", ()),
        ("lic2", "192.0.2.7", ()),
        ("localhost", "127.0.0.1", ()),
        ("127.0.0.1", "127.0.0.1", ()),
        ("lic3", "127.0.1.1", ("server_key",)),
        ("lic4", "127.0.1.1", ("listen",)),
    ],
)
def test_host_name_on_loopback_defaults_to_listening_on_all_addresses(
    server, monkeypatch, name, address, flags
):
    """Debian maps a machine's name to 127.0.1.1, which no client can reach.

    Setups with --server-key or --listen, as in the guide of release 0.2, keep their address.
    """
    monkeypatch.setattr(machine, "resolve_local_addresses", lambda _: [address])
    monkeypatch.setattr(init, "resolve_local_addresses", lambda _: [address])
    values = {"server_key": init_and_issue_license(server, name), "listen": name}
    overrides = {flag: values[flag] for flag in flags}
    settings = Settings(license=server.license_file.parent, state_dir=server.state_dir, **overrides)

    # Only the case "lic1" has Debian's address and no flag. "lic4" passes --listen.
    expected_listen = {"lic1": "0.0.0.0", "lic4": "lic4"}.get(name)  # noqa: S104 - nothing is bound
    assert fill_derived_settings(settings, load_files(settings)).listen == expected_listen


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
    """This happens if the server was unpacked in root's home directory."""

    def systemctl(verb, *_):
        if verb == "restart":
            raise PalError("It has failed.")

    monkeypatch.setattr(systemd, "_systemctl", systemctl)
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


@needs_posix("units of systemd")
@pytest.mark.usefixtures("unit_dir")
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
    monkeypatch.setattr("sys.executable", "/bin/sh")
    with unprivileged_directory() as directory:
        server.license_file = directory / "license.dat"
        os.chown(key_file := init_and_issue_license(server), 990, -1)
        assert main(["service", "--install", "--license", str(directory), "--user=nobody"]) == 0
    assert f"nobody cannot read {key_file}," in capsys.readouterr().err


def test_init_does_not_advise_replacing_key_on_permission_error(server, monkeypatch, capsys):
    """This happens if ``init`` is repeated without sudo. A new key would invalidate the license."""

    def read_key(_):
        raise ConfigError("It cannot be read.") from PermissionError()

    directory = init_and_issue_license(server).parent
    monkeypatch.setattr(init, "read_key", read_key)
    assert main(["init", str(directory)]) == 2

    stderr = capsys.readouterr().err
    assert "as an administrator" in stderr
    assert "Move it elsewhere" not in stderr
