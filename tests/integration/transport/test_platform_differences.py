"""Test certificate stores, refused connections and socket options of simulated other systems."""

import errno
import runpy
import socket
import ssl
import subprocess
import sys
from types import SimpleNamespace

import pytest
import truststore

from fakeserver.http import ports
from palclient import Client
from palclient.platforms.clock import monotonic
from palclient.transport import sockets, tls
from palclient.transport.default import DefaultTransport
from palclient.transport.tls import TlsHandshake, TlsTrustStore
from palclient.transport.wakeup import ThreadWaker
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.transport.calls import checkout_error_message, expect_response, make_request
from tests.support.transport.tls import CA, trusted_server_context, with_tls


def make_vendored_context_class(monkeypatch, version="0.10.5"):
    """Imitate the copy of truststore in pip, which pip-system-certs injects into ``ssl``."""
    package = "application._vendor.truststore"
    monkeypatch.setitem(sys.modules, package, SimpleNamespace(__version__=version))
    return type("SSLContext", (truststore.SSLContext,), {"__module__": f"{package}._api"})


@pytest.mark.parametrize("version", ["0.10.4", "0.10.5"])
def test_injected_truststore_is_not_wrapped_in_second_copy(monkeypatch, version):
    vendored_class = make_vendored_context_class(monkeypatch, version)
    monkeypatch.setattr(ssl, "SSLContext", vendored_class)
    context = TlsTrustStore(True)._new_context()
    assert type(context) is vendored_class
    assert context.check_hostname is True


@pytest.mark.parametrize(
    "platform, version, is_shared",
    [
        ("win32", "0.10.4", False),
        ("darwin", "0.10.4", False),
        ("win32", "0.10.5", True),
        ("linux", "0.10.4", True),
    ],
)
def test_handshakes_do_not_share_context_of_old_injected_truststore(
    monkeypatch, platform, version, is_shared
):
    """Overlapping handshakes would turn its verification off."""
    monkeypatch.setattr(ssl, "SSLContext", make_vendored_context_class(monkeypatch, version))
    monkeypatch.setattr(tls, "sys", SimpleNamespace(platform=platform, modules=sys.modules))
    trust = TlsTrustStore(True)
    key = ("lic1", 27000)
    assert (trust.handshake(key)._context is trust.handshake(key)._context) == is_shared

    own_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    assert TlsTrustStore(own_context).handshake(key)._context is own_context


def test_context_for_each_handshake_does_not_need_ca_file_again(monkeypatch, tmp_path):
    """A running application must keep its seat while the share with that file is offline."""
    monkeypatch.setattr(tls, "_is_unsafe_to_share", lambda _: True)
    CA.cert_pem.write_to_path(path := tmp_path / "ca.pem")
    trust = TlsTrustStore(path)
    first = trust.handshake(("lic1", 27000))._context
    path.unlink()
    second = trust.handshake(("lic1", 27000))._context
    assert second is not first
    assert len(second.get_ca_certs()) == 1
    assert second.verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN


@pytest.mark.parametrize("is_vendored", [False, True])
def test_truststore_connects_during_stalled_handshake_without_resumption(monkeypatch, is_vendored):
    """Check the workarounds for two limitations of the truststore library.

    It locks its context during a handshake, yet a stalled server must not block other connections.
    It also cannot verify a resumed TLS session, so none may be resumed.
    """
    context_class = (
        make_vendored_context_class(monkeypatch) if is_vendored else truststore.SSLContext
    )
    context = context_class(ssl.PROTOCOL_TLS_CLIENT)
    resumed = []
    context.load_verify_locations(cadata=CA.cert_pem.bytes().decode())
    transport = DefaultTransport(trust=TlsTrustStore(context))

    def serve(connection):
        resumed.append(connection.sock.session_reused)
        faulty_servers.sends_connection_close(connection)

    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent_server,
        faulty_servers.StubServer(with_tls(trusted_server_context(), serve)) as server,
    ):
        # Start a handshake that never completes.
        stalled_exchange = transport.exchange(
            make_request(silent_server.port, response_timeout_s=3600), ThreadWaker()
        )
        stalled_exchange.advance(monotonic())
        wait_until(lambda: silent_server.connections, "the handshake has started")

        for _ in range(3):
            expect_response(transport, make_request(server.port, host="localhost"))
        stalled_exchange.cancel()
    assert resumed == [False] * 3


@pytest.mark.parametrize(
    "version, is_used", [("0.9.2", 0), ("0.10.4", 0), ("0.10.5", 1), ("0.10.10", 1), ("0.11.0", 1)]
)
def test_truststore_is_used_only_from_version_0_10_5(monkeypatch, version, is_used):
    """Another package may have installed an older version, which would fail every handshake."""
    monkeypatch.setattr(truststore, "__version__", version)
    context = TlsTrustStore(True)._new_context()
    assert isinstance(context, truststore.SSLContext) == bool(is_used)
    assert context.check_hostname is True
    assert context.verify_mode == ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    "codes, expected_text",
    [
        ((0x800B0101, -67818), "has expired"),
        ((0x800B0109, 0x800B010A, -67843), "unknown issuer"),
        ((0x800B010F, -67602), "not valid for 127.0.0.1"),
        ((None,), "is not valid"),
    ],
)
def test_windows_and_macos_certificate_error_codes_are_explained(codes, expected_text, monkeypatch):
    """truststore raises the system's error code with a localized message."""

    def reject(*_, **_kwargs):
        error = ssl.SSLCertVerificationError("Zertifikat abgelehnt")
        if code is not None:
            error.verify_code = code
            error.verify_message = "Zertifikat abgelehnt"
        raise error

    monkeypatch.setattr(TlsHandshake, "wrap_socket", reject)
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:
        for code in codes:
            assert expected_text in checkout_error_message(server.port, tls=True), code


SLOW_REFUSAL_PROGRAM = """
import errno, socket, sys, time
import palclient.platforms
refusal_s = float(sys.argv.pop(1))
palclient.platforms.CONNECTION_REFUSED_DELAY_S = refusal_s + 3  # a margin for a busy machine
def connect(_address, timeout, **_):
    time.sleep(min(timeout, 2.05))
    raise TimeoutError if timeout < refusal_s else OSError(errno.ECONNREFUSED, "refused")
socket.create_connection = connect
import httpcore, palclient.cli.doctor, palclient.diagnosis.doctor  # preloaded, to save time later
from palclient.cli import main
main([*sys.argv[1:], "--servers", "1@127.0.0.1,2@localhost,3@127.0.0.1"])
"""


@pytest.mark.parametrize(
    "command,expected_text",
    [
        ("2.05 status", "unreachable: refused"),
        ("2.05 doctor", "nothing is listening"),
        ("60 status --timeout 5", "too short for Windows to report a stopped server"),
        ("60 doctor --timeout 20", "Try again with --timeout"),
    ],
)
@pytest.mark.long
def test_slow_windows_refusal_is_not_blamed_on_firewall(command, expected_text):
    """Windows takes about 2 s to report a refused connection, which can look like a firewall.

    ``command`` is the simulated delay in seconds, followed by the palclient command line.
    """
    program = [sys.executable, "-c", SLOW_REFUSAL_PROGRAM, *command.split()]
    result = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True)
    assert expected_text in result.stdout
    assert "firewall" not in result.stdout + result.stderr


def test_keepalive_idle_time_uses_macos_option_name(monkeypatch):
    """macOS calls TCP_KEEPIDLE ``TCP_KEEPALIVE``. The client and the fake server set it to 60 s."""
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    # The options are computed on import, so run both modules again.
    assert (socket.IPPROTO_TCP, 0x10, 60) in runpy.run_path(sockets.__file__)["SOCKET_OPTIONS"]
    assert (0x10, 60) in runpy.run_path(ports.__file__)["KEEP_ALIVE_OPTIONS"]


def test_sockets_work_when_keepalive_options_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wine 8 rejects options that Python defines. The system's default intervals then apply."""

    def reject_keepalive_options(
        _sock: socket.socket, level: int, option: int, _value: int
    ) -> None:
        if level == socket.IPPROTO_TCP and option != socket.TCP_NODELAY:
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr(socket.socket, "setsockopt", reject_keepalive_options)
    ports.bind_socket("127.0.0.1", 0).close()
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        assert client.status().nodes[0].reachable
