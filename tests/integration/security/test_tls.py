"""Test TLS: which servers are trusted, and what is said of the others."""

from __future__ import annotations

import asyncio
import datetime as dt
import gc
import select
import socket
import ssl
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from palclient import AsyncClient, Client, ConfigError, NoServerReachable, find_servername
from palclient.transport.tls import TlsHandshake
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.systems import skip_without_tcp_resets
from tests.support.transport.tls import (
    CA,
    server_context,
    trusted_server_context,
    with_tls,
)

LONG_AGO = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
NEXT_CENTURY = dt.datetime(2101, 1, 1, tzinfo=dt.UTC)
Context = Callable[[], ssl.SSLContext]


@pytest.fixture(scope="module")
def ca_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Write the certificate of the tests' authority."""
    path = tmp_path_factory.mktemp("tls") / "ca.pem"
    CA.cert_pem.write_to_path(path)
    return path


def address_as_name(name: str = "127.0.0.1") -> ssl.SSLContext:
    """Return the context of a server whose certificate has DNS:127.0.0.1, an easy mistake."""
    issued = CA.issue_cert("127.0.0.1")
    right = x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes())
    key = serialization.load_pem_private_key(CA.private_key_pem.bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    wrong = (
        x509.CertificateBuilder()
        .subject_name(right.subject)
        .issuer_name(right.issuer)
        .public_key(right.public_key())
        .serial_number(1)
        .not_valid_before(LONG_AGO)
        .not_valid_after(NEXT_CENTURY)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False)
        .sign(key, hashes.SHA256())
    )
    pem = wrong.public_bytes(serialization.Encoding.PEM)
    return server_context(trustme.LeafCert(issued.private_key_pem.bytes(), pem, []))


@contextmanager
def master(context: ssl.SSLContext) -> Iterator[tuple[StubMaster, str]]:
    """Run a master behind TLS; yield it with its SERVERNAME."""
    behavior = StubMaster()
    with faulty_servers.StubServer(with_tls(context, behavior)) as server:
        yield behavior, f"{server.port}@127.0.0.1"


def refusal(context: ssl.SSLContext, ca_file: Path) -> str:
    """Return what the error says of a server with this context."""
    with (
        master(context) as (behavior, servername),
        Client(servername, tls=str(ca_file)) as client,
        pytest.raises(NoServerReachable) as caught,
    ):
        client.checkout("X", timeout=0)
    assert behavior.request_log == [], "no request is sent to a server that is not trusted"
    return str(caught.value)


def test_seats_are_taken_renewed_and_returned_over_tls(ca_file: Path) -> None:
    """S2: the address in SERVERNAME is what the certificate must be for."""
    context = trusted_server_context()
    with (
        master(context) as (behavior, servername),
        Client(servername, tls=str(ca_file)) as client,
    ):
        with client.checkout("X") as lease:
            assert lease.valid
            lease._session.leases.make_all_due(0)
            wait_until(lambda: client.counters.renewals > 0, "the lease is renewed")
        assert [method for _, method, _ in behavior.request_log] == ["PUT", "POST", "DELETE"]


def test_an_event_loop_uses_the_same_tls(ca_file: Path) -> None:
    """S5: both runners share one implementation."""

    async def check_out(servername: str) -> None:
        async with AsyncClient(servername, tls=str(ca_file)) as client:
            leases = await asyncio.gather(*(client.checkout("X") for _ in range(5)))
            assert all(lease.valid for lease in leases)

    with master(trusted_server_context()) as (_, servername):
        asyncio.run(check_out(servername))


def test_a_second_connection_resumes_the_session(ca_file: Path) -> None:
    """S4: a failover pays no full handshake where the server allows it."""
    resumed: list[bool | None] = []
    context, behavior = trusted_server_context(), StubMaster()

    def serve(visit: faulty_servers.StubConnection) -> None:
        with context.wrap_socket(visit.sock, server_side=True) as sock:
            visit.sock = sock
            resumed.append(sock.session_reused)
            behavior(visit)

    with (
        faulty_servers.StubServer(serve) as server,
        Client(f"{server.port}@127.0.0.1", tls=str(ca_file)) as client,
    ):
        client.checkout("X").checkin()
        client._provider.open().transport.drop_connections()
        client.checkout("X").checkin()
    assert resumed == [False, True]


@pytest.mark.parametrize(
    "context, words",
    [
        pytest.param(
            lambda: server_context(trustme.CA().issue_cert("127.0.0.1")),
            "unknown issuer",
            id="unknown issuer",
        ),
        pytest.param(
            lambda: server_context(CA.issue_cert("lic2.example", "10.0.0.2")),
            "its certificate is for lic2.example, 10.0.0.2, not 127.0.0.1",
            id="other name",
        ),
        pytest.param(lambda: address_as_name("a\x1b[2J"), r"for a\x1b[2J, not", id="escape"),
        pytest.param(address_as_name, r"(DNS:127.0.0.1)", id="address as a name"),
        pytest.param(
            lambda: server_context(CA.issue_cert("127.0.0.1", not_after=LONG_AGO)),
            "has expired, or this computer's clock",
            id="expired",
        ),
        pytest.param(
            lambda: server_context(CA.issue_cert("127.0.0.1", not_before=NEXT_CENTURY)),
            "is not valid yet, or this computer's clock",
            id="not yet valid",
        ),
    ],
)
def test_each_untrusted_certificate_has_its_own_words(
    context: Context, words: str, ca_file: Path
) -> None:
    """S3."""
    assert words in refusal(context(), ca_file)


def test_both_names_are_told_with_the_context_of_an_application(ca_file: Path) -> None:
    """S3: that context is not changed for it."""
    own = ssl.create_default_context(cafile=ca_file)
    with (
        master(server_context(CA.issue_cert("lic2.example"))) as (_, servername),
        Client(servername, tls=own) as client,
        pytest.raises(NoServerReachable, match=r"is for lic2\.example, not 127\.0\.0\.1"),
    ):
        client.checkout("X", timeout=0)
    assert own.check_hostname


def test_the_ca_file_may_be_a_path_object(ca_file: Path) -> None:
    """S1."""
    with (
        master(trusted_server_context()) as (_, servername),
        Client(servername, tls=ca_file) as client,
    ):
        client.checkout("X", timeout=5).checkin()


def test_no_argument_switches_the_verification_off() -> None:
    """S2: nor does a wrong one select the certificates of the system."""
    careless = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    careless.check_hostname = False
    for given in (careless, "", b"ca.pem"):
        with (
            pytest.raises(ConfigError, match="tls must be"),
            Client("1@127.0.0.1", tls=given) as client,  # type: ignore[arg-type]
        ):
            client.checkout("X", timeout=0)


def test_a_server_that_wants_a_client_certificate_is_named(ca_file: Path) -> None:
    """S3."""
    context = trusted_server_context()
    context.verify_mode = ssl.CERT_REQUIRED
    CA.configure_trust(context)
    assert "client certificate" in refusal(context, ca_file)


def test_a_server_with_an_old_version_is_named(ca_file: Path) -> None:
    """S3."""
    context = trusted_server_context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    wants = ssl.create_default_context(cafile=str(ca_file))
    wants.minimum_version = ssl.TLSVersion.TLSv1_3
    with (
        master(context) as (_, servername),
        Client(servername, tls=wants) as client,
        pytest.raises(NoServerReachable, match="no TLS version in common"),
    ):
        client.checkout("X", timeout=0)


def test_plain_and_tls_are_told_apart(ca_file: Path) -> None:
    """S2: never a downgrade, in either direction."""

    def answers_anything(visit: faulty_servers.StubConnection) -> None:
        visit.sock.recv(100)
        visit.send(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")

    with faulty_servers.StubServer(answers_anything) as plain:
        servername = f"{plain.port}@127.0.0.1"
        with (
            Client(servername, tls=str(ca_file)) as client,
            pytest.raises(NoServerReachable, match=r"no TLS.*does not speak TLS"),
        ):
            client.checkout("X", timeout=0)
    with (
        master(trusted_server_context()) as (_, servername),
        Client(servername) as client,
        pytest.raises(NoServerReachable, match="set TLS=yes"),
    ):
        client.checkout("X", timeout=0)


@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("wants_tls", [True, False])
def test_one_node_of_the_other_kind_costs_no_seat(
    place: int, *, wants_tls: bool, ca_file: Path
) -> None:
    """S2, S3: one of three nodes speaks TLS and the others do not, or the other way round."""
    plain, by_tls = StubMaster(), StubMaster()
    tls = str(ca_file) if wants_tls else False
    with (
        faulty_servers.StubServer(plain) as plain_server,
        faulty_servers.StubServer(with_tls(trusted_server_context(), by_tls)) as tls_server,
    ):
        usable, other = (tls_server, plain_server) if wants_tls else (plain_server, tls_server)
        entries = [f"{usable.port}@127.0.0.1", f"{usable.port}@localhost"]
        entries.insert(place, f"{other.port}@127.0.0.1")
        with Client(",".join(entries), tls=tls) as client:
            client.checkout("X", timeout=5).checkin()
            nodes = client.status().nodes
    assert [node.reachable for node in nodes] == [index != place for index in range(3)]
    assert not (plain if wants_tls else by_tls).request_log


def test_a_silent_handshake_ends_at_the_deadline(ca_file: Path) -> None:
    """S4: a black hole in a handshake costs what any black hole costs; nothing was sent."""
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as server,
        Client(f"{server.port}@127.0.0.1", tls=str(ca_file)) as client,
        pytest.raises(NoServerReachable) as caught,
    ):
        client.checkout("X", timeout=0.2)
    assert {probe.outcome for probe in caught.value.probes} == {"timed out"}
    assert "did not complete the TLS handshake" in caught.value.probes[0].detail


def test_a_bad_ca_file_is_named(tmp_path: Path) -> None:
    """S3: the file, and what is wrong with it."""
    empty = tmp_path / "empty.pem"
    empty.write_text("")
    for path, words in ((tmp_path / "none.pem", "No such file"), (empty, "has no certificate")):
        with (
            Client("1@127.0.0.1", tls=str(path)) as client,
            faulty_servers.StubServer(faulty_servers.never_responds) as server,
            Client(f"{server.port}@127.0.0.1", tls=str(path)) as client,
            pytest.raises(NoServerReachable) as caught,
        ):
            client.checkout("X", timeout=0)
        assert words in str(caught.value)
        assert path.name in str(caught.value)


# --- where the settings come from -----------------------------------------------------------------


def test_the_ini_file_can_require_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """S1: beside SERVERNAME; CAFILE is relative to the INI file."""
    for variable in ("PALCLIENT_TLS", "PALCLIENT_CAFILE"):
        monkeypatch.delenv(variable, raising=False)
    CA.cert_pem.write_to_path(tmp_path / "ca.pem")
    ini = tmp_path / "client.ini"
    with master(trusted_server_context()) as (_, servername):
        ini.write_text(f"[License]\nSERVERNAME={servername}\nTLS=yes\nCAFILE=ca.pem\n")
        with Client(ini=ini) as client, client.checkout("X") as lease:
            assert lease.valid
            tls = client.config.tls
    assert tls.wanted is True
    assert tls.source == str(ini)
    assert tls.ca_source == str(ini)
    assert tls.ca_file == str(tmp_path / "ca.pem")


def test_variables_outrank_the_ini_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """S1."""
    ini = tmp_path / "client.ini"
    ini.write_text("[License]\nSERVERNAME=1@lic1\nTLS=yes\n")
    monkeypatch.setenv("PALCLIENT_TLS", "no")
    assert not find_servername(ini=ini).tls.wanted
    monkeypatch.setenv("PALCLIENT_CAFILE", "/etc/ca.pem")
    monkeypatch.delenv("PALCLIENT_TLS")
    assert find_servername(ini=ini).tls.ca_file == "/etc/ca.pem"
    assert find_servername(servers="1@lic1").tls.wanted, "trusted certificates are to be checked"
    monkeypatch.setenv("PALCLIENT_TLS", "maybe")
    with pytest.raises(ConfigError, match="TLS must be yes or no, got maybe"):
        find_servername(ini=ini)


def test_a_connection_that_is_reset_before_its_handshake_is_closed():
    """As when a server is killed between accepting a connection and reading from it."""
    skip_without_tcp_resets()
    is_connected = threading.Event()

    def resets_at_once(visit):
        is_connected.wait(WAIT_TIMEOUT_S)
        visit.reset()

    with (
        faulty_servers.StubServer(resets_at_once) as server,
        socket.create_connection(("127.0.0.1", server.port), WAIT_TIMEOUT_S) as sock,
    ):
        is_connected.set()
        assert select.select([sock], [], [], WAIT_TIMEOUT_S)[0]
        with warnings.catch_warnings(record=True, action="always") as unclosed:
            with pytest.raises(ConnectionError):
                TlsHandshake(ssl.create_default_context(), None).wrap_socket(sock, "localhost")
            gc.collect()
    assert [str(each.message) for each in unclosed] == []
