"""A triad license enables managed etcd without settings or certificates. No etcd is started."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from palclient import ConfigError
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palserver.cli import main, run, service
from palserver.config.etcd_mode import save_etcd_mode
from palserver.install import systemd
from palserver.process import load_server_files
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from tests.support.etcd.cluster import free_port
from tests.support.processes.scripts import quote_for_unit
from tests.support.systems import needs_linux

pytestmark = needs_linux("a script as the program etcd, and systemd's units")

HOSTS = "127.0.0.1", "127.0.0.2", "127.0.0.3"


class ServerConfigDirectory:
    """The configuration directory of a triad's primary server."""

    def __init__(self, directory):
        """Run ``palserver init`` for three hosts, and install their triad license on the first."""
        self.directory = directory / HOSTS[0]
        self.port = free_port()
        self.license_requests = []
        self.ini_path = self.directory / "palserver.ini"
        self.state_dir = self.directory / "state"
        for host in HOSTS:
            assert (
                main(["init", str(directory / host), f"--name={host}", f"--port={self.port}"]) == 0
            )
            self.license_requests.append(
                Server.from_request(directory / host / f"request-{host}.json")
            )
        self.state_dir.mkdir()
        self.write_settings()
        self.install_license(*self.license_requests)

    def write_settings(self, *lines):
        """Write palserver.ini with the base settings and these extra lines."""
        base_lines = "[palserver]", "license = .", "node = primary", "state-dir = state"
        self.ini_path.write_text("\n".join([*base_lines, *lines, ""]))

    def install_license(self, *servers):
        """Issue a one-seat license for these servers, and write it to license.dat."""
        key = PublisherKey.generate()
        features = [Feature("F", seats=1)]
        text = issue_license(key, vendor="acme", servers=servers, features=features)
        (self.directory / "license.dat").write_text(text)

    def load_files(self):
        """Load the configuration as ``palserver run`` would at startup."""
        return load_server_files(
            run.load_settings(run.build_parser().parse_args([f"--config={self.ini_path}"]))
        )


@pytest.fixture
def etcd_program(tmp_path, monkeypatch):
    """An empty executable named etcd, in the only directory on PATH."""
    program = tmp_path / "etcd"
    program.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return program


@pytest.fixture
def primary(tmp_path, etcd_program):  # noqa: ARG001
    return ServerConfigDirectory(tmp_path)


def test_triad_license_with_server_keys_enables_managed_etcd(primary):
    files = primary.load_files()
    assert files.settings.with_etcd
    assert files.etcd_keys == tuple(request.key for request in primary.license_requests)


def test_init_writes_same_license_request_under_two_names(primary):
    """The fixture ran ``palserver init``, which writes request.json and request-HOST.json."""
    first, second = primary.directory.glob("request*.json")
    assert first.read_bytes() == second.read_bytes()


def test_certificate_files_override_license_keys_and_must_be_complete(primary):
    assert (
        main(["etcd-certificates", f"--license={primary.directory}", str(primary.directory)]) == 0
    )
    assert primary.load_files().etcd_keys == ()

    (primary.directory / "etcd-ca.pem").unlink()
    with pytest.raises(ConfigError, match=r"etcd-ca\.pem, which is missing"):
        primary.load_files()


def test_server_line_without_key_is_rejected(primary):
    first, second, third = primary.license_requests
    primary.install_license(first, second, Server(name=third.name, hostid=third.hostid))
    with pytest.raises(ConfigError, match="SERVER line has a KEY"):
        primary.load_files()


def test_missing_private_server_key_is_rejected(primary):
    (primary.directory / "server.pem").unlink()
    with pytest.raises(ConfigError, match=r"no readable server\.pem"):
        primary.load_files()


def test_license_with_swapped_server_keys_is_rejected(primary):
    first, second, third = primary.license_requests
    swapped = [
        Server(name=first.name, hostid=first.hostid, key=second.key),
        Server(name=second.name, hostid=second.hostid, key=first.key),
    ]
    primary.install_license(*swapped, third)
    with pytest.raises(ConfigError, match=f"the SERVER line for {HOSTS[0]}") as exc_info:
        primary.load_files()
    assert "KEY matches this machine" in exc_info.value.advice


def test_disabling_managed_etcd_requires_external_etcd(primary):
    primary.write_settings("with-etcd = no")
    with pytest.raises(ConfigError, match="requires etcd"):
        primary.load_files()

    primary.write_settings("with-etcd = no", "etcd = http://127.0.0.1:1")
    assert primary.load_files().etcd_keys == ()


def test_switch_from_external_to_managed_etcd_must_be_explicit(primary):
    primary.write_settings("etcd = http://127.0.0.1:1")
    save_etcd_mode(primary.load_files().settings)

    # Merely removing the setting could be an accident.
    primary.write_settings()
    with pytest.raises(ConfigError, match=r"external etcd.* etcd in palserver\.ini"):
        primary.load_files()

    # After one run with managed etcd, the setting is no longer needed.
    primary.write_settings("with-etcd = yes")
    save_etcd_mode(primary.load_files().settings)
    primary.write_settings()
    assert primary.load_files().settings.with_etcd


def test_old_state_dir_defaults_to_managed_etcd_only_with_member_data(primary):
    """Release 0.4 did not record its etcd mode. A seat table alone implies an external etcd."""
    with (
        closing(LocalSeatTableCopy(primary.state_dir)),
        pytest.raises(ConfigError, match="external etcd"),
    ):
        primary.load_files()

    (primary.state_dir / "etcd" / "lic1-2379" / "member").mkdir(parents=True)
    assert primary.load_files().settings.with_etcd


@pytest.mark.usefixtures("plain_unit_program")
def test_service_unit_has_etcd_path_even_for_standalone_license(primary, etcd_program, capsys):
    """The service does not inherit the administrator's PATH, and may join a triad later."""
    for servers in primary.license_requests, primary.license_requests[:1]:
        primary.install_license(*servers)
        assert main(["service", f"--config={primary.ini_path}"]) == 0
        assert f" --etcd-program {quote_for_unit(etcd_program)}\n" in capsys.readouterr().out
    assert main(["check", f"--config={primary.ini_path}", f"--etcd-program={etcd_program}"]) == 0


@pytest.mark.usefixtures("plain_unit_program")
def test_service_install_prints_firewall_ports_and_peers(primary, monkeypatch, capsys):
    monkeypatch.setattr(systemd, "UNIT_DIR", primary.directory)
    monkeypatch.setattr(systemd, "_systemctl", Mock())
    monkeypatch.setattr(service, "_prepare_account", Mock())
    primary.write_settings("etcd-port = 2479")
    assert main(["service", "--install", f"--config={primary.ini_path}"]) == 0
    output = capsys.readouterr().out
    assert f"port {primary.port} for the clients, and for 127.0.0.2 and 127.0.0.3." in output
    assert "ports 2479 and 2480 for 127.0.0.2 and 127.0.0.3 only." in output
    assert "for 127.0.0.2 or 127.0.0.3" in output
