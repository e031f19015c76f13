"""From ``palserver init`` to a service, and the slips on that way."""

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

PUBLISHER = PublisherKey.generate()

needs_root = pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="needs root")


def order(server, name=HOST):
    """Run ``init`` in the server's folder, and answer the request."""
    folder = server.license_file.parent
    assert main(["init", str(folder), "--name", name, "--port", str(server.port)]) == 0
    servers, features = [Server.from_request(folder / "request.json")], [Feature("F", seats=1)]
    text = issue_license(PUBLISHER, vendor=server.vendor, servers=servers, features=features)
    server.license_file.write_text(text)
    return folder / "server.pem"


def test_the_license_of_a_request_gives_signed_seats_without_a_flag(server):
    """The key that was found stays needed, so that a reread cannot lose it."""
    key = order(server)
    server.start()
    how = {
        "servers": server.servername,
        "publisher_keys": [PUBLISHER.public],
        "timeout": WAIT_TIMEOUT_S,
    }
    with checkout("F", **how):
        assert server.pool()["in_use"] == 1
    key.unlink()
    assert "server.pem" in server.run_command("reread").stderr
    with checkout("F", **how):
        assert server.pool()["in_use"] == 1


def test_a_repeated_init_keeps_the_key(tmp_path, capsys):
    """The request is written again."""
    folder = tmp_path / "new" / "Büro 1"
    assert main(["init", str(folder)]) == 0
    key, first = (folder / "server.pem").read_bytes(), Server.from_request(folder / "request.json")
    assert first.name == socket.gethostname()
    assert first.port == 27000
    assert first.hostid == machine_ids()[0].hostid
    assert os.name == "nt" or stat.S_IMODE((folder / "server.pem").stat().st_mode) == 0o600
    assert main(["init", str(folder), "--name", "localhost", "--port", "27001"]) == 0
    second = Server.from_request(folder / "request.json")
    assert second.name == "localhost"
    assert second.port == 27001
    assert second.key == first.key
    assert (folder / "server.pem").read_bytes() == key
    said = capsys.readouterr()
    assert "Kept the key" in said.out
    assert "cannot reach localhost" in said.err


@pytest.mark.parametrize(
    "flag", ["--name=27000@lic1", "--name=", "--name=a\nb", "--port=0", "--port=65536"]
)
def test_a_bad_flag_writes_nothing(tmp_path, flag):
    """Not even the folder."""
    assert main(["init", str(tmp_path / "new"), flag]) == 2
    assert not (tmp_path / "new").exists()


def test_a_damaged_key_and_a_file_as_the_folder_are_kept(tmp_path, capsys):
    """Each is refused."""
    (key := tmp_path / "server.pem").write_text("half of a key")
    assert main(["init", str(tmp_path)]) == main(["init", str(key)]) == 2
    assert "Move it elsewhere" in capsys.readouterr().err
    assert key.read_text() == "half of a key"
    assert not (tmp_path / "request.json").exists()


def test_a_random_address_gets_a_warning(tmp_path, monkeypatch, capsys):
    own = EthernetHostId(
        hostid="7A0000000002", interface="wlan0", is_stable=False, is_software_assigned=True
    )
    monkeypatch.setattr(init, "machine_ids", lambda: (own,))
    assert main(["init", str(tmp_path)]) == 0
    assert "7A0000000002 on wlan0 is randomized" in capsys.readouterr().err


def test_a_machine_without_an_adapter_or_the_name_gets_a_request(tmp_path, monkeypatch, capsys):
    """The name may be that of a router, which forwards the port."""
    monkeypatch.setattr(init, "machine_ids", tuple)
    monkeypatch.setattr(init, "resolve_local_addresses", lambda _: [])
    assert main(["init", str(tmp_path), "--name", "lic1"]) == 0
    hostid = Server.from_request(tmp_path / "request.json").hostid
    assert hostid == f"HOSTNAME={socket.gethostname()}"
    assert "--listen 0.0.0.0" in capsys.readouterr().out


@pytest.mark.parametrize("is_damaged", [False, True])
def test_another_key_beside_the_license_is_not_used(server, is_damaged):
    """The server starts as it would without the file, and warns."""
    key = order(server)
    key.unlink()
    key.write_text("text") if is_damaged else PublisherKey.generate().save(key)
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
def test_the_own_name_of_debian_means_all_addresses(server, monkeypatch, name, address, flags):
    """Not with the flags that the guide of 0.2 had."""
    monkeypatch.setattr(machine, "resolve_local_addresses", lambda _: [address])
    monkeypatch.setattr(init, "resolve_local_addresses", lambda _: [address])
    values = {"server_key": order(server, name), "listen": name}
    given = {flag: values[flag] for flag in flags}
    settings = Settings(license=server.license_file.parent, state_dir=server.state_dir, **given)
    listen = {"lic1": "0.0.0.0", "lic4": "lic4"}.get(name)  # noqa: S104 - nothing is bound
    assert fill_derived_settings(settings, load_files(settings)).listen == listen


@pytest.fixture
def units(tmp_path_factory, monkeypatch):
    """The folder of the units; systemctl is a stand-in."""
    monkeypatch.setattr(systemd, "UNIT_DIR", tmp_path_factory.mktemp("units"))
    monkeypatch.setattr(systemd, "_systemctl", lambda *_: None)
    return systemd.UNIT_DIR


@needs_root
def test_the_account_of_a_service_is_made_and_gets_the_key(server, units, monkeypatch):
    """useradd is a stand-in. Files that others can read, or that lie elsewhere, stay root's."""
    key, accounts = order(server), {}
    monkeypatch.setattr(account, "_find_uid", accounts.get)
    monkeypatch.setattr(subprocess, "run", lambda words, **_: accounts.update({words[-1]: 990}))
    server.license_file.chmod(0o644)
    (elsewhere := units / "access.txt").write_text("0123456789abcdef0123456789abcdef\n")
    elsewhere.chmod(0o600)
    flags = ["--license", str(key.parent), "--user", "pal", "--access-keys", str(elsewhere)]
    assert main(["service", *flags]) == 0
    assert accounts == {}
    assert key.stat().st_uid == 0
    assert main(["service", "--install", *flags]) == 0
    assert [path.stat().st_uid for path in (key, server.license_file, elsewhere)] == [990, 0, 0]


@needs_root
@pytest.mark.usefixtures("units")
def test_a_service_that_cannot_read_its_folder_is_told_so(server, monkeypatch, capsys):
    """As when the zip was unpacked in root's home."""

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
def test_a_frozen_program_replaces_and_removes_its_unit(server, units, monkeypatch):
    """Its path has a blank."""
    monkeypatch.setattr("sys.frozen", True, raising=False)
    monkeypatch.setattr("sys.executable", "/opt/Acme CAM/palserver")
    for _ in range(2):
        assert main(["service", "--install", "--license", str(server.license_file)]) == 0
    unit = Path(units, "palserver.service").read_text()
    assert '\nExecStart="/opt/Acme CAM/palserver" run --license ' in unit
    assert '\nExecReload="/opt/Acme CAM/palserver" reread ' in unit
    assert main(["service", "--uninstall"]) == 0


@needs_posix("units of systemd")
@pytest.mark.parametrize("folder", ["Ann's", 'a"b', "a\\b"])
def test_a_program_that_systemd_would_not_start_gets_no_unit(folder, monkeypatch, capsys):
    """No quoting helps."""
    monkeypatch.setattr("sys.executable", f"/opt/{folder}/palserver")
    assert main(["service", "--license", "/etc/palserver"]) == 2
    assert "Move it" in capsys.readouterr().err


@needs_posix("units of systemd")
@pytest.mark.usefixtures("units")
def test_an_installation_warns_of_a_license_without_its_key(server, capsys):
    """As when the license was saved in another folder. The service starts all the same."""
    key, install = order(server), ["service", "--install", "--license", str(server.license_file)]
    capsys.readouterr()
    assert main(install) == 0
    assert capsys.readouterr().err == ""
    key.unlink()
    assert main(install) == 0
    assert "put the matching server.pem" in capsys.readouterr().err


@needs_root
@pytest.mark.usefixtures("units")
def test_an_installation_warns_of_a_key_that_the_account_cannot_read(server, monkeypatch, capsys):
    """A third user has run ``init``, so root finds the key and the service does not."""
    monkeypatch.setattr("sys.executable", "/bin/sh")
    with unprivileged_directory() as folder:
        server.license_file = folder / "license.dat"
        os.chown(key := order(server), 990, -1)
        assert main(["service", "--install", "--license", str(folder), "--user=nobody"]) == 0
    assert f"nobody cannot read {key}," in capsys.readouterr().err


def test_a_key_that_is_closed_to_this_user_is_not_called_replaceable(server, monkeypatch, capsys):
    """As when ``init`` is repeated without sudo. A new key would void the license."""

    def read_key(_):
        raise ConfigError("It cannot be read.") from PermissionError()

    folder = order(server).parent
    monkeypatch.setattr(init, "read_key", read_key)
    assert main(["init", str(folder)]) == 2
    said = capsys.readouterr().err
    assert "as an administrator" in said
    assert "Move it elsewhere" not in said
