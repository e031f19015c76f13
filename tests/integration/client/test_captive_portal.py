"""The login page of a public network responds instead of the license server."""

import pytest

from palclient import Client, NoServerReachable, Verdict, doctor
from palclient.issuing import PublisherKey
from tests.support.stubs.faulty_servers import (
    StubServer,
    sends_html_page,
    sends_redirect,
    sends_ssh_banner,
)
from tests.support.transport.tls import trusted_server_context, with_tls

PUBLISHER_KEYS = [PublisherKey.generate().public]


def sends_json_object(connection):
    while connection.read_request():
        connection.send(b'HTTP/1.1 511 Login\r\nContent-Length: 16\r\n\r\n{"captive":true}')


@pytest.mark.parametrize(
    "portal, uses_tls, outcome",
    [
        (sends_html_page, False, "not ours"),
        (sends_json_object, False, "not ours"),
        (sends_redirect, False, "not ours"),
        (sends_ssh_banner, True, "no TLS"),
        (with_tls(trusted_server_context(), sends_html_page), True, "not trusted"),
    ],
)
def test_portal_is_blamed_on_network_instead_of_license(tmp_path, portal, uses_tls, outcome):
    ini = tmp_path / "palclient.ini"
    with StubServer(portal) as server:
        ini.write_text(f"[License]\nSERVERNAME={server.port}@127.0.0.1\nTLS={uses_tls}\n")
        with Client(ini=ini, publisher_keys=PUBLISHER_KEYS) as client:
            with pytest.raises(NoServerReachable) as caught:
                client.checkout("F", timeout=0)
            client.close(timeout=0)
        checks = doctor(ini=ini, publisher_keys=PUBLISHER_KEYS).checks

    error = caught.value
    assert error.probes[0].outcome == outcome
    assert "network or VPN" in error.user_message
    assert "VPN" in error.advice
    assert "publisher" not in f"{error} {error.user_message}"
    first_failure = next(check for check in checks if check.verdict is Verdict.FAILURE)
    assert "VPN" in first_failure.advice
    assert [check.verdict for check in checks if check.name == "signatures"] == [Verdict.SKIPPED]
