"""A triad license enables managed etcd without settings or certificates. No etcd is started."""

import ssl
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palclient import ConfigError
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palserver.cli import main, run, service
from palserver.config.etcd_mode import save_etcd_mode
from palserver.config.files.tls import load_chain_from_memory
from palserver.install import systemd
from palserver.process import load_server_files
from palserver.triad.etcd.key_certificates import derive_member_credentials
from palserver.triad.etcd.member_config import EtcdMember, reconcile_members
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from tests.support.etcd.cluster import free_port
from tests.support.systems import needs_linux

pytestmark = needs_linux("a script as the program etcd, and systemd's units")

HOSTS = "127.0.0.1", "127.0.0.2", "127.0.0.3"


class PrimaryInstallation:
    """The configuration directory of a triad's primary server."""

    def __init__(self, directory):
        """Run ``palserver init`` for three hosts, and install their triad license on the first."""
        self.directory, self.port, self.license_requests = directory / HOSTS[0], free_port(), []
        self.ini_path, self.state_dir = self.directory / "palserver.ini", self.directory / "state"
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
        key, features = PublisherKey.generate(), [Feature("F", seats=1)]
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
    (program := tmp_path / "etcd").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return program


@pytest.fixture
def primary(tmp_path, etcd_program):  # noqa: ARG001
    return PrimaryInstallation(tmp_path)


def test_triad_license_with_server_keys_enables_managed_etcd(primary):
    files = primary.load_files()
    assert files.settings.with_etcd
    assert files.etcd_keys == tuple(each.key for each in primary.license_requests)
    usual, named = primary.directory.glob("request*.json")
    assert usual.read_bytes() == named.read_bytes()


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
    primary.install_license(first, second, third)
    (primary.directory / "server.pem").unlink()
    with pytest.raises(ConfigError, match=r"no readable server\.pem"):
        primary.load_files()


def test_license_with_swapped_server_keys_is_rejected(primary):
    first, second, third = primary.license_requests
    swapped = [
        Server(name=one.name, hostid=one.hostid, key=other.key)
        for one, other in [(first, second), (second, first)]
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


def test_service_unit_has_etcd_path_even_for_standalone_license(primary, etcd_program, capsys):
    """The service does not inherit the administrator's PATH, and may join a triad later."""
    for servers in primary.license_requests, primary.license_requests[:1]:
        primary.install_license(*servers)
        assert main(["service", f"--config={primary.ini_path}"]) == 0
        assert f" --etcd-program {etcd_program}\n" in capsys.readouterr().out
    assert main(["check", f"--config={primary.ini_path}", f"--etcd-program={etcd_program}"]) == 0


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


def test_renamed_member_with_same_key_keeps_current_hostname():
    """A new hostname takes effect only at a restart."""

    def members(*pairs):
        return [EtcdMember(name=host, host=host, port=2379, public_key=key) for host, key in pairs]

    found = reconcile_members(members("a1", "b2", "c3"), members("B2", "C3", "d4"))
    assert found == members("b2", "c3", "d4")


def mutual_tls_handshake(client, server):
    """Run an in-memory handshake with host lic2, and return the client certificate's names.

    Raises SSLError if either side rejects the other's credentials.
    """
    up, down, ends = ssl.MemoryBIO(), ssl.MemoryBIO(), []
    for own, is_server, pipes in (client, False, (down, up)), (server, True, (up, down)):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(cadata=own.trust_anchors.decode())
        load_chain_from_memory(context, own.chain, own.key, "it")
        ends.append(context.wrap_bio(*pipes, is_server, None if is_server else "lic2"))
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1].getpeercert()["subjectAltName"]


def test_member_trusts_only_keys_in_its_license():
    first, second, stranger = keys = [Ed25519PrivateKey.generate() for _ in range(3)]
    public = [each.public_key().public_bytes_raw().hex() for each in keys]
    server = derive_member_credentials(second, "lic2", public[:2])
    assert mutual_tls_handshake(derive_member_credentials(first, "lic1", public[:2]), server) == (
        ("DNS", "lic1"),
    )
    with pytest.raises(ssl.SSLCertVerificationError):
        mutual_tls_handshake(derive_member_credentials(stranger, "lic1", public), server)
    assert (
        derive_member_credentials(second, "lic2", public[1::-1]).identity_pem == server.identity_pem
    )
    assert server.key.private_bytes_raw() != second.private_bytes_raw()
    for each in server.chain:
        assert each.not_valid_before_utc.year == 1970
        assert each.not_valid_after_utc.year == 9999
