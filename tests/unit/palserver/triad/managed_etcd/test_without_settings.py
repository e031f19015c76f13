"""What three SERVER lines mean without a setting or a certificate for etcd. No etcd is started."""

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


class Machine:
    """The first of three machines, after ``init`` and with its license."""

    def __init__(self, folder):
        self.folder, self.port, self.requests = folder / HOSTS[0], free_port(), []
        self.ini, self.state = self.folder / "palserver.ini", self.folder / "state"
        for host in HOSTS:
            assert main(["init", str(folder / host), f"--name={host}", f"--port={self.port}"]) == 0
            self.requests.append(Server.from_request(folder / host / f"request-{host}.json"))
        self.state.mkdir()
        self.set()
        self.license_for(*self.requests)

    def set(self, *lines):
        """Write its settings."""
        usual = "[palserver]", "license = .", "node = primary", "state-dir = state"
        self.ini.write_text("\n".join([*usual, *lines, ""]))

    def license_for(self, *servers):
        """Write its license."""
        key, features = PublisherKey.generate(), [Feature("F", seats=1)]
        text = issue_license(key, vendor="acme", servers=servers, features=features)
        (self.folder / "license.dat").write_text(text)

    def read(self):
        """Return the files with which it would start."""
        return load_server_files(
            run.load_settings(run.build_parser().parse_args([f"--config={self.ini}"]))
        )


@pytest.fixture
def etcd(tmp_path, monkeypatch):
    """A program that is only on the administrator's PATH."""
    (program := tmp_path / "etcd").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return program


@pytest.fixture
def machine(tmp_path, etcd):  # noqa: ARG001
    return Machine(tmp_path)


def test_the_keys_of_the_license_stand_for_a_setting_and_certificates(machine):
    files = machine.read()
    assert files.settings.with_etcd
    assert files.etcd_keys == tuple(each.key for each in machine.requests)
    usual, named = machine.folder.glob("request*.json")
    assert usual.read_bytes() == named.read_bytes()


def test_certificate_files_outrank_the_keys_and_must_be_complete(machine):
    assert main(["etcd-certificates", f"--license={machine.folder}", str(machine.folder)]) == 0
    assert machine.read().etcd_keys == ()
    (machine.folder / "etcd-ca.pem").unlink()
    with pytest.raises(ConfigError, match=r"etcd-ca\.pem, which is missing"):
        machine.read()


def test_a_missing_key_is_named(machine):
    """This server's own, or one on a SERVER line."""
    first, second, third = machine.requests
    machine.license_for(first, second, Server(name=third.name, hostid=third.hostid))
    with pytest.raises(ConfigError, match="SERVER line has a KEY"):
        machine.read()
    machine.license_for(first, second, third)
    (machine.folder / "server.pem").unlink()
    with pytest.raises(ConfigError, match=r"no readable server\.pem"):
        machine.read()


def test_swapped_keys_are_blamed_on_the_license_too(machine):
    first, second, third = machine.requests
    swapped = [
        Server(name=one.name, hostid=one.hostid, key=other.key)
        for one, other in [(first, second), (second, first)]
    ]
    machine.license_for(*swapped, third)
    with pytest.raises(ConfigError, match=f"the SERVER line for {HOSTS[0]}") as refused:
        machine.read()
    assert "KEY matches this machine" in refused.value.advice


def test_with_etcd_no_needs_another_etcd(machine):
    machine.set("with-etcd = no")
    with pytest.raises(ConfigError, match="requires etcd"):
        machine.read()
    machine.set("with-etcd = no", "etcd = http://127.0.0.1:1")
    assert machine.read().etcd_keys == ()


def test_a_folder_that_has_served_with_another_etcd_changes_only_when_asked(machine):
    machine.set("etcd = http://127.0.0.1:1")
    save_etcd_mode(machine.read().settings)
    machine.set()
    with pytest.raises(ConfigError, match=r"external etcd.* etcd in palserver\.ini"):
        machine.read()
    machine.set("with-etcd = yes")
    save_etcd_mode(machine.read().settings)
    machine.set()
    assert machine.read().settings.with_etcd


def test_a_folder_of_0_4_with_seats_needs_the_setting_or_the_data_of_a_member(machine):
    with (
        closing(LocalSeatTableCopy(machine.state)),
        pytest.raises(ConfigError, match="external etcd"),
    ):
        machine.read()
    (machine.state / "etcd" / "lic1-2379" / "member").mkdir(parents=True)
    assert machine.read().settings.with_etcd


def test_a_service_is_told_where_etcd_is_even_before_it_grows(machine, etcd, capsys):
    for servers in machine.requests, machine.requests[:1]:
        machine.license_for(*servers)
        assert main(["service", f"--config={machine.ini}"]) == 0
        assert f" --etcd-program {etcd}\n" in capsys.readouterr().out
    assert main(["check", f"--config={machine.ini}", f"--etcd-program={etcd}"]) == 0


def test_an_installation_names_the_ports_and_the_other_servers(machine, monkeypatch, capsys):
    monkeypatch.setattr(systemd, "UNIT_DIR", machine.folder)
    monkeypatch.setattr(systemd, "_systemctl", Mock())
    monkeypatch.setattr(service, "_prepare_account", Mock())
    machine.set("etcd-port = 2479")
    assert main(["service", "--install", f"--config={machine.ini}"]) == 0
    said = capsys.readouterr().out
    assert f"port {machine.port} for the clients, and for 127.0.0.2 and 127.0.0.3." in said
    assert "ports 2479 and 2480 for 127.0.0.2 and 127.0.0.3 only." in said
    assert "for 127.0.0.2 or 127.0.0.3" in said


def test_a_machine_whose_key_stays_keeps_its_host_until_a_restart():
    def members(*pairs):
        return [EtcdMember(name=host, host=host, port=2379, public_key=key) for host, key in pairs]

    found = reconcile_members(members("a1", "b2", "c3"), members("B2", "C3", "d4"))
    assert found == members("b2", "c3", "d4")


def shake(client, server):
    """Let two sets of credentials meet in memory. Raises SSLError if one side refuses."""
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


def test_only_the_keys_of_the_license_are_trusted_and_no_certificate_ends():
    first, second, stranger = keys = [Ed25519PrivateKey.generate() for _ in range(3)]
    public = [each.public_key().public_bytes_raw().hex() for each in keys]
    server = derive_member_credentials(second, "lic2", public[:2])
    assert shake(derive_member_credentials(first, "lic1", public[:2]), server) == (("DNS", "lic1"),)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(derive_member_credentials(stranger, "lic1", public), server)
    assert (
        derive_member_credentials(second, "lic2", public[1::-1]).identity_pem == server.identity_pem
    )
    assert server.key.private_bytes_raw() != second.private_bytes_raw()
    for each in server.chain:
        assert each.not_valid_before_utc.year == 1970
        assert each.not_valid_after_utc.year == 9999
