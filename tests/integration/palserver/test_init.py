"""``palserver init``, and how the server uses the key that it creates."""

import os
import socket
import stat

import pytest

from palclient import ConfigError, checkout
from palclient.issuing import PublisherKey, Server
from palclient.licenses.machine import EthernetHostId, machine_ids
from palserver.cli import init, main
from palserver.config.files.loader import fill_derived_settings, load_files
from palserver.config.host import machine
from palserver.config.settings import Settings
from tests.integration.palserver.helpers import PUBLISHER_KEY, init_and_issue_license
from tests.support.processes.children import WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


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
    """``init`` creates the server's private key, and a license request to send to the publisher.

    Running it again must keep the key, because licenses are issued for it.
    """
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
    """Without a MAC address, the host name serves as host ID.

    A ``--name`` that is not a local address may belong to a router that forwards the port, so
    ``init`` suggests listening on all addresses.
    """
    monkeypatch.setattr(init, "machine_ids", tuple)  # Returns no IDs.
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

    If the licensed host ``name`` resolves to such an ``address``, the server listens on 0.0.0.0.
    A real address or an explicit loopback name keeps the default. Setups from release 0.2, which
    have --server-key or --listen in ``flags``, are left unchanged too.
    """
    monkeypatch.setattr(machine, "resolve_local_addresses", lambda *_, **__: [address])
    monkeypatch.setattr(init, "resolve_local_addresses", lambda _: [address])
    values = {"server_key": init_and_issue_license(server, name), "listen": name}
    overrides = {flag: values[flag] for flag in flags}
    settings = Settings(license=server.license_file.parent, state_dir=server.state_dir, **overrides)

    # "lic1" resolves to 127.0.1.1 and has no flags. "lic4" passes its name to --listen. For all
    # other hosts, the setting stays unset.
    expected_listen = {"lic1": "0.0.0.0", "lic4": "lic4"}.get(name)  # noqa: S104 - nothing is bound
    assert fill_derived_settings(settings, load_files(settings)).listen == expected_listen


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
