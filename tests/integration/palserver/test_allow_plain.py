"""``--allow-plain``: TLS is turned on while programs run."""

import http.client
import ssl
from contextlib import ExitStack, closing
from urllib.parse import urlencode

import pytest

from palclient import Client, PalError
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.console import PASSWORD, ConsoleClient, set_password
from tests.support.processes.server_tls import (
    wait_for_renewal,
    write_certificate,
)
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real


def warning(server, kind="plain"):
    return " ".join(each["text"] for each in server.status()["warnings"] if each["kind"] == kind)


@pytest.mark.long
def test_tls_is_turned_on_step_by_step_and_no_program_loses_its_seat(server, tmp_path):
    flags, ca_file = write_certificate(tmp_path)
    ini, events = tmp_path / "site.ini", []
    ini.write_text(f"[license]\nSERVERNAME={server.servername}\n")
    server.start("--ttl", 15)
    with ExitStack() as stack:
        old = stack.enter_context(Client(ini=ini, on_event=events.append))
        old_lease = old.checkout("F")

        server.kill()
        server.start("--ttl", 15, *flags, "--allow-plain")
        wait_until(lambda: "1 client is still connected without TLS" in warning(server), "a count")
        server.wait_for_log(f"The client at {HOST} is not using TLS")

        ini.write_text(f"{ini.read_text()}TLS=yes\nCAFILE={ca_file}\n")
        new = stack.enter_context(Client(ini=ini, on_event=events.append))
        new_lease = new.checkout("F")
        assert "1 client is" in warning(server)
        assert old_lease.valid
        old.close()
        wait_until(lambda: "no clients without TLS since" in warning(server), "the last has left")
        assert server.log.count("--allow-plain is set") <= 1

        server.kill()
        server.start("--ttl", 15, *flags)
        wait_for_renewal(new)
        assert new_lease.valid
        assert not new.status().master.warnings
    assert "Lost" not in {type(each).__name__ for each in events}
    with Client(server.servername) as late, pytest.raises(PalError, match="TLS=yes"):
        late.checkout("F", timeout=1)


@pytest.mark.long
def test_keys_and_passwords_are_not_taken_to_be_safe(server, tmp_path):
    flags, ca_file = write_certificate(tmp_path)
    (keys := tmp_path / "keys.txt").write_text("0123456789abcdef0123\n")
    server.start(*flags, "--allow-plain", "--access-keys", keys, "--alias", "lic.example")
    assert "remove --allow-plain" in warning(server, "access-keys")
    assert server.checkout().problem == "unauthorized"
    assert set_password(server).returncode == 0
    assert ConsoleClient(server, Host="lic.example").log_in().status == 403
    assert ConsoleClient(server).log_in().status == 303
    trust = ssl.create_default_context(cafile=ca_file)
    with closing(http.client.HTTPSConnection(HOST, server.port, context=trust)) as https:
        form = urlencode({"password": PASSWORD})
        https.request("POST", "/console/login", form, {"Host": "lic.example"})
        assert https.getresponse().status == 303


def test_a_client_may_be_slow_to_begin_but_not_silent(server, tmp_path):
    flags, ca_file = write_certificate(tmp_path)
    server.start(*flags, "--allow-plain", clock_offset_s=0)
    with server.connect() as plain, server.connect() as encrypted:
        assert server.checkout().status == 201
        plain.sendall(b"GET /healthz HTTP/1.1\r\n\r\n")
        assert plain.recv(12) == b"HTTP/1.1 200"
        trust = ssl.create_default_context(cafile=ca_file)
        trust.wrap_socket(encrypted, server_hostname=HOST).close()
        wait_until(lambda: "no client" in warning(server), "a monitor is not counted")
    server.connect().close()
    server.exec_python("palserver.web.connections.REQUEST_TIMEOUT_S = 0.2")
    with server.connect() as silent:
        silent.settimeout(WAIT_TIMEOUT_S)
        assert silent.recv(1) == b""


def test_without_a_certificate_it_says_that_tls_is_off(server):
    assert "TLS is off. Add --tls-cert" in warning(server.start("--allow-plain"))
