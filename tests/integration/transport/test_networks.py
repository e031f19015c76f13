"""Test the settings of proxies, the errors of gateways, and what other systems report."""

import runpy
import socket
import ssl
import subprocess
import sys
import urllib.request

import httpx
import pytest
import truststore

import fakeserver
from fakeserver.http import ports
from palclient import Client, ConfigError, NoServerReachable, doctor, find_servername
from palclient.formats.proxy import HttpProxy
from palclient.platforms.clock import monotonic
from palclient.transport import sockets
from palclient.transport.default import DefaultTransport
from palclient.transport.proxies import find_system_proxies
from palclient.transport.tls import TlsHandshake, TlsTrustStore
from palclient.transport.wakeup import ThreadWaker
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.transport.calls import expect_response, make_request
from tests.support.transport.httpx_calls import send_to_mock
from tests.support.transport.tls import CA, trusted_server_context, with_tls


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch):
    for name in ("http", "https", "all", "no", "palclient"):
        monkeypatch.delenv(f"{name}_proxy", raising=False)
        monkeypatch.delenv(f"{name}_proxy".upper(), raising=False)


def refusal(port, **options):
    """Return the text of the error of a checkout."""
    with (
        Client(f"{port}@127.0.0.1", **options) as client,
        pytest.raises(NoServerReachable) as caught,
    ):
        client.checkout("X", timeout=0)
    return str(caught.value)


def test_the_argument_outranks_the_variable_and_that_the_file(tmp_path, monkeypatch):
    """A value that is outranked may be invalid."""
    ini = tmp_path / "client.ini"
    ini.write_text("[License]\nSERVERNAME=1@lic1\nPROXY=http://ann:secret@[::1]:3128/\n")
    config = find_servername(ini=ini)
    assert str(config.proxy.choice) == "http://***@[::1]:3128"
    assert config.proxy.source == str(ini)
    assert "secret" not in repr(config)
    monkeypatch.setenv("PALCLIENT_PROXY", "System")
    assert find_servername(ini=ini).proxy.choice == "system"
    monkeypatch.setenv("PALCLIENT_PROXY", "nonsense")
    with Client(ini=ini, proxy="none") as client:
        assert client.config.proxy.choice == "none"


@pytest.mark.parametrize(
    "value",
    "yes ann:secret@p:1 socks5://ann:secret@p http://ann:secret http://ann:secret@p:99999 http://"
    " http://ann:1/secret@p http://p/secret.pac http://[secret http://p:0 http://a..b".split(),
)
def test_a_bad_value_is_refused_and_not_quoted(value, tmp_path):
    """In the section of another program, it only causes a warning."""
    ini = tmp_path / "client.ini"
    ini.write_text(f"[License]\nSERVERNAME=1@lic1\nPROXY={value}\n")
    for read in (lambda: Client("1@lic1", proxy=value), lambda: find_servername(ini=ini)):
        with pytest.raises(ConfigError, match="must be a URL") as caught:
            read()
        assert "secret" not in str(caught.value)
    assert caught.value.line == 3
    ini.write_text(f"[License]\nSERVERNAME=1@lic1\n[Updates]\nProxy={value}\n")
    assert "line 4: This PROXY is ignored" in find_servername(ini=ini).ignored[0]


def test_a_dead_proxy_is_named_and_not_bypassed(monkeypatch):
    """Also by the doctor."""
    with faulty_servers.StubServer(StubMaster()) as server, faulty_servers.closed_port() as dead:
        monkeypatch.setenv("PALCLIENT_PROXY", f"http://ann:secret@127.0.0.1:{dead}")
        assert f"proxy http://***@127.0.0.1:{dead}: " in refusal(server.port)
        checks = doctor(servers=f"{server.port}@127.0.0.1", timeout=20).checks
        assert [check.reason for check in checks if check.reason] == ["no-proxy"]
        assert not server.connections


def test_the_proxy_of_the_system_is_suggested_and_not_used(monkeypatch):
    """Only if there is one."""
    with faulty_servers.StubServer(StubMaster()) as proxy, faulty_servers.closed_port() as dead:
        assert "PROXY=system" not in refusal(dead)
        monkeypatch.setenv("HTTP_PROXY", f"http://127.0.0.1:{proxy.port}")
        assert "PROXY=system" in refusal(dead)
        assert not proxy.connections


def test_credentials_are_decoded():
    """RFC 7617, 2.1 has this example."""
    [(_, value)] = HttpProxy("http://test:123%C2%A3@p", "").headers
    assert value == b"Basic dGVzdDoxMjPCow=="


@pytest.mark.parametrize("place", ["registry", "macosx_sysconf"])
def test_the_setting_of_the_system_counts_beside_no_proxy(place, monkeypatch):
    """The standard library ignores it once any variable is set."""
    for name, stand_in in (
        ("getproxies_registry", dict),
        (f"getproxies_{place}", lambda: {"http": "gate:8080"}),
        (f"proxy_bypass_{place}", lambda host: host == "near"),
    ):
        monkeypatch.setattr(urllib.request, name, stand_in, raising=False)
    monkeypatch.setenv("NO_PROXY", ".corp.test, 10.0.0.0/8,lic:1,far:2,[::1]")
    proxies = find_system_proxies("http")
    for host in ("near", "a.corp.test", "10.1.2.3", "lic", "::1"):
        assert proxies.select((host, 1)) is None
    for host in ("far", "acorp.test", "11.0.0.1"):
        assert str(proxies.select((host, 1))) == "http://gate:8080"


@pytest.mark.parametrize(
    "value, seconds",
    [("7", 7), ("Fri, 01 Jan 2021 00:00:30 GMT", 30), ("-1", 0), ("soon", 0), ("9" * 400, 1e9)],
    ids=["seconds", "date", "negative", "word", "huge"],
)
def test_retry_after_is_read(value, seconds):
    """A date counts by the clock of the gateway."""
    headers = {"Retry-After": value, "Date": "Fri, 01 Jan 2021 00:00:00 GMT"}
    assert send_to_mock(lambda _: httpx.Response(503, headers=headers)).retry_after_s == seconds


def test_retry_after_is_obeyed_until_the_deadline():
    """Also on a reused connection, after whose failure a node is usually asked again at once."""
    master = StubMaster()
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        client.checkout("X").checkin()
        master.request_log.clear()
        master.fault = lambda visit: visit.send(
            b"HTTP/1.1 429 No\r\nRetry-After: 3600\r\nContent-Length: 0\r\n\r\n"
        )
        with pytest.raises(NoServerReachable, match=r"429 Too Many Requests.*wait 3600 s"):
            client.checkout("X", timeout=1.5)
    assert [method for _, method, _ in master.request_log] == ["PUT"]


def test_settings_that_an_injected_transport_cannot_follow_are_reported(monkeypatch, caplog):
    """Programs that give a CA file to both keep working."""
    mock = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with pytest.raises(ConfigError, match="cannot be combined"):
        Client("1@a", transport=mock, proxy="system")
    monkeypatch.setenv("PALCLIENT_PROXY", "system")
    with Client("1@a", transport=mock, tls="ca.pem") as client, client.checkout("X"):
        assert "CA file ca.pem is ignored" in caplog.text
        assert "PALCLIENT_PROXY is ignored" in caplog.text


def test_the_default_headers_of_an_injected_client_are_sent():
    """As for a gateway that wants a token."""
    seen = []
    with (
        httpx.Client(
            transport=httpx.MockTransport(fakeserver.answer({"X": 1})),
            headers={"X-Token": "7", "User-Agent": "solver"},
            event_hooks={"request": [seen.append]},
        ) as http,
        Client("1@a", transport=http) as client,
    ):
        client.checkout("X").checkin()
    assert {(each.headers["X-Token"], each.headers["User-Agent"]) for each in seen} == {
        ("7", "solver")
    }


def test_truststore_reconnects_beside_a_frozen_handshake():
    """It cannot verify a resumed session, and locks its context during a handshake."""
    context, resumed = truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT), []
    context.load_verify_locations(cadata=CA.cert_pem.bytes().decode())
    transport = DefaultTransport(trust=TlsTrustStore(context))

    def serve(visit):
        resumed.append(visit.sock.session_reused)
        faulty_servers.sends_connection_close(visit)

    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as frozen,
        faulty_servers.StubServer(with_tls(trusted_server_context(), serve)) as server,
    ):
        stalled = transport.exchange(
            make_request(frozen.port, response_timeout_s=3600), ThreadWaker()
        )
        stalled.advance(monotonic())
        wait_until(lambda: frozen.connections, "the handshake has begun")
        for _ in range(3):
            expect_response(transport, make_request(server.port, host="localhost"))
        stalled.cancel()
    assert resumed == [False] * 3


@pytest.mark.parametrize(
    "codes, words",
    [
        ((0x800B0101, -67818), "has expired"),
        ((0x800B0109, 0x800B010A, -67843), "unknown issuer"),
        ((0x800B010F, -67602), "not valid for 127.0.0.1"),
        ((None,), "is not valid"),
    ],
)
def test_certificate_errors_of_windows_and_macos_are_explained(codes, words, monkeypatch):
    """Raised as truststore raises them."""

    def reject(*_, **_more):
        error = ssl.SSLCertVerificationError("Zertifikat abgelehnt")
        if code is not None:
            error.verify_code, error.verify_message = code, "Zertifikat abgelehnt"
        raise error

    monkeypatch.setattr(TlsHandshake, "wrap_socket", reject)
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:
        for code in codes:
            assert words in refusal(server.port, tls=True), code


SLOW_REFUSAL = """
import errno, socket, sys, time
import palclient.platforms
refusal_s = float(sys.argv.pop(1))
palclient.platforms.CONNECTION_REFUSED_DELAY_S = refusal_s + 3  # a margin for a busy machine
def connect(_address, timeout, **_):
    time.sleep(min(timeout, 2.05))
    raise TimeoutError if timeout < refusal_s else OSError(errno.ECONNREFUSED, "refused")
socket.create_connection = connect
import httpcore, palclient.cli.doctor, palclient.diagnosis.doctor  # before the time counts
from palclient.cli import main
main([*sys.argv[1:], "--servers", "1@127.0.0.1,2@localhost,3@127.0.0.1"])
"""


@pytest.mark.parametrize(
    "command,words",
    [
        ("2.05 status", "unreachable: refused"),
        ("2.05 doctor", "nothing is listening"),
        ("60 status --timeout 5", "too short for Windows to report a stopped server"),
        ("60 doctor --timeout 20", "Try again with --timeout"),
    ],
)
@pytest.mark.long
def test_the_slow_refusal_of_windows_is_no_firewall(command, words):
    """The defaults wait long enough; a shorter wait says that it cannot tell."""
    program = [sys.executable, "-c", SLOW_REFUSAL, *command.split()]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True)
    assert words in done.stdout
    assert "firewall" not in done.stdout + done.stderr


def test_macos_probes_idle_connections(monkeypatch):
    """The option has another name there."""
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    assert (socket.IPPROTO_TCP, 0x10, 60) in runpy.run_path(sockets.__file__)["SOCKET_OPTIONS"]
    assert (0x10, 60) in runpy.run_path(ports.__file__)["KEEP_ALIVE_OPTIONS"]


@pytest.mark.parametrize("version, is_used", [("0.9.2", 0), ("0.10.4", 0), ("0.11.0", 1)])
def test_an_old_truststore_is_not_used(monkeypatch, version, is_used):
    """Another package may have installed it, and it would fail each handshake."""
    monkeypatch.setattr(truststore, "__version__", version)
    context = TlsTrustStore(True)._new_context()
    assert isinstance(context, truststore.SSLContext) == bool(is_used)
    assert context.check_hostname is True
    assert context.verify_mode == ssl.CERT_REQUIRED
