"""``--allow-plain``: enabling TLS while applications are running."""

import http.client
import ssl
from contextlib import ExitStack, closing
from urllib.parse import urlencode

import pytest

from palclient import Client, PalError
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.console import PASSWORD, ConsoleClient, set_password
from tests.support.processes.server_tls import wait_for_renewal, write_certificate
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real


def warning_text(server, kind="plain"):
    """Return the text of the server's status warnings of one kind."""
    return " ".join(
        warning["text"] for warning in server.status()["warnings"] if warning["kind"] == kind
    )


@pytest.mark.long
def test_gradual_migration_to_tls_loses_no_lease(server, tmp_path):
    tls_flags, ca_file = write_certificate(tmp_path)
    ini = tmp_path / "site.ini"
    events = []
    ini.write_text(f"[license]\nSERVERNAME={server.servername}\n")
    server.start("--ttl", 15)
    with ExitStack() as stack:
        plain_client = stack.enter_context(Client(ini=ini, on_event=events.append))
        plain_lease = plain_client.checkout("F")

        # Step 1: the server accepts both plain and TLS connections.
        server.kill()
        server.start("--ttl", 15, *tls_flags, "--allow-plain")
        wait_until(
            lambda: "1 client is still connected without TLS" in warning_text(server),
            "the plain client is counted",
        )
        server.wait_for_log(f"The client at {HOST} is not using TLS")

        # Step 2: the clients switch to TLS.
        ini.write_text(f"{ini.read_text()}TLS=yes\nCAFILE={ca_file}\n")
        tls_client = stack.enter_context(Client(ini=ini, on_event=events.append))
        tls_lease = tls_client.checkout("F")
        assert "1 client is" in warning_text(server)
        assert plain_lease.valid

        plain_client.close()
        wait_until(
            lambda: "no clients without TLS since" in warning_text(server),
            "no plain client remains",
        )
        assert server.log.count("--allow-plain is set") <= 1

        # Step 3: the server requires TLS.
        server.kill()
        server.start("--ttl", 15, *tls_flags)
        wait_for_renewal(tls_client)
        assert tls_lease.valid
        assert not tls_client.status().master.warnings
    assert "Lost" not in {type(event).__name__ for event in events}

    with Client(server.servername) as unmigrated_client, pytest.raises(PalError, match="TLS=yes"):
        unmigrated_client.checkout("F", timeout=2)


@pytest.mark.long
def test_allow_plain_warns_of_access_keys_and_refuses_remote_http_login(server, tmp_path):
    tls_flags, ca_file = write_certificate(tmp_path)
    keys_file = tmp_path / "keys.txt"
    keys_file.write_text("0123456789abcdef0123\n")
    server.start(*tls_flags, "--allow-plain", "--access-keys", keys_file, "--alias", "lic.example")
    assert "remove --allow-plain" in warning_text(server, "access-keys")
    assert server.checkout().problem == "unauthorized"
    assert set_password(server).returncode == 0

    # A Host other than localhost makes the visitor remote. 303 is a successful login.
    assert ConsoleClient(server, Host="lic.example").log_in().status == 403
    assert ConsoleClient(server).log_in().status == 303

    ssl_context = ssl.create_default_context(cafile=ca_file)
    with closing(http.client.HTTPSConnection(HOST, server.port, context=ssl_context)) as connection:
        form = urlencode({"password": PASSWORD})
        connection.request("POST", "/console/login", form, {"Host": "lic.example"})
        assert connection.getresponse().status == 303


def test_tls_detection_waits_for_first_byte_until_timeout(server, tmp_path):
    """With --allow-plain, the first byte decides whether a connection uses TLS."""
    tls_flags, ca_file = write_certificate(tmp_path)
    server.start(*tls_flags, "--allow-plain", clock_offset_s=0)
    with server.connect() as plain, server.connect() as encrypted:
        # Connections that have sent nothing yet block no other client, and still work later.
        assert server.checkout().status == 201
        plain.sendall(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n")
        assert plain.recv(12) == b"HTTP/1.1 200"

        ssl_context = ssl.create_default_context(cafile=ca_file)
        ssl_context.wrap_socket(encrypted, server_hostname=HOST).close()
        wait_until(
            lambda: "no client" in warning_text(server), "health checks are not counted as clients"
        )
    server.connect().close()

    # A connection that stays silent is closed.
    server.exec_python("palserver.web.connections.REQUEST_TIMEOUT_S = 0.2")
    with server.connect() as silent:
        silent.settimeout(WAIT_TIMEOUT_S)
        assert silent.recv(1) == b""


def test_allow_plain_without_certificate_warns_that_tls_is_off(server):
    assert "TLS is off. Add --tls-cert" in warning_text(server.start("--allow-plain"))
