"""The server where truststore has replaced `ssl.SSLContext`, as pip-system-certs arranges."""

import ssl
from contextlib import suppress

import pytest
import trustme
import truststore

from palclient import Client, ConfigError
from palserver.cli import check, main
from tests.support.processes import servers
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.mark.parametrize("is_injected", [True, False])
@pytest.mark.parametrize("error", [None, ConfigError("Invalid."), SystemExit(0), RuntimeError()])
def test_injection_is_suspended_only_during_command(monkeypatch, request, is_injected, error):
    standard_class = ssl.SSLContext
    classes = []

    def execute(_):
        classes.append(ssl.SSLContext)
        if error:
            raise error

    monkeypatch.setattr(check, "execute", execute)
    request.addfinalizer(truststore.extract_from_ssl)
    if is_injected:
        truststore.inject_into_ssl()
    with suppress(SystemExit, RuntimeError):
        main(["check"])
    assert classes == [standard_class]
    assert ssl.SSLContext is (truststore.SSLContext if is_injected else standard_class)


@pytest.mark.real
@pytest.mark.long(each_python=True)
def test_server_serves_tls_without_errors(server, tmp_path, monkeypatch):
    injection = "import truststore\ntruststore.inject_into_ssl()\n"
    monkeypatch.setattr(
        servers, "CONTROLLABLE_PALSERVER", injection + servers.CONTROLLABLE_PALSERVER
    )
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    certificate = authority.issue_cert("127.0.0.1", "localhost")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    server.start("--tls-cert", tmp_path / "tls.pem", clock_offset_s=0)

    with Client(server.servername, tls=tmp_path / "ca.pem") as client:
        client.checkout("F", timeout=WAIT_TIMEOUT_S).checkin()
    server.wait_for_log("IN: ")
    assert "Traceback" not in server.log
