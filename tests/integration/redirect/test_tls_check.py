"""``redirect --verify`` refuses clients whose TLS settings do not fit the new servers."""

import json
import os
import socket
import threading
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest
import trustme

from fakeserver.http.ports import ReservedPort
from palclient import cli
from palclient.cli.redirect import tls_check
from palclient.errors import ConfigError
from tests.support.installation import KEY
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import ScriptedNode
from tests.support.systems import needs_posix
from tests.support.transport.tls import CA, trusted_server_context, with_tls

pytestmark = pytest.mark.long(each_python=True)

OTHER_CA = trustme.CA()


class Fleet:
    """Clients' directories, an administrator who trusts `CA`, and the server to move to."""

    def __init__(self, directory, stack, monkeypatch, capsys):
        self.directory = directory / "clients"
        self.ca_file = directory / "admin.pem"
        CA.cert_pem.write_to_path(self.ca_file)
        self._stack = stack
        self._monkeypatch = monkeypatch
        self._capsys = capsys
        # Loading the system's certificates is slow, and they trust neither CA.
        monkeypatch.setattr("ssl.SSLContext.set_default_verify_paths", lambda _: None)

    def start_server(self, *, has_tls):
        """Start a master, and give the administrator the settings that it needs."""
        behavior = ScriptedNode(role="primary")
        if has_tls:
            behavior = with_tls(trusted_server_context(), behavior)
            self._monkeypatch.setenv("PALCLIENT_CAFILE", str(self.ca_file))
        else:
            behavior = rejecting_handshakes(behavior)
        self.serve(behavior)

    def serve(self, behavior):
        """Start a server with any behavior."""
        self.server = self._stack.enter_context(faulty_servers.StubServer(behavior))
        self.servername = f"{self.server.port}@127.0.0.1"

    def add_client(self, settings, name="pc1"):
        """Return a new INI file. ``good.pem`` and ``other.pem`` are beside it."""
        path = self.directory / name / "palclient.ini"
        path.parent.mkdir(parents=True)
        path.write_text(f"[License]\nSERVERNAME=27000@old\n{settings}\n")
        CA.cert_pem.write_to_path(path.with_name("good.pem"))
        OTHER_CA.cert_pem.write_to_path(path.with_name("other.pem"))
        return path

    def redirect(self, *options, exit_code=0):
        """Return the command's output."""
        arguments = ["redirect", "--to", self.servername, "--verify=master", *options]
        assert cli.main([*arguments, str(self.directory)]) == exit_code
        return "".join(self._capsys.readouterr())

    def list_notes(self, *options):
        """Return the warnings of a dry run that ``--force`` lets continue."""
        output = self.redirect("--json", "--dry-run", "--force", *options)
        return json.JSONDecoder().raw_decode(output)[0]["notes"]


def rejecting_handshakes(behavior):
    """Respond to a TLS handshake as an HTTP server does, instead of waiting for a request."""

    def serve(connection):
        if connection.sock.recv(1, socket.MSG_PEEK) == b"\x16":
            connection.sock.recv(1 << 16)
            connection.send(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        else:
            behavior(connection)

    return serve


@pytest.fixture
def fleet(tmp_path, monkeypatch, capsys):
    with ExitStack() as stack:
        yield Fleet(tmp_path, stack, monkeypatch, capsys)


@pytest.mark.parametrize(
    "settings, has_tls, cause",
    [
        ("TLS=yes", False, "requires TLS, which is not enabled on"),
        ("CAFILE=good.pem", False, "requires TLS, which is not enabled on"),
        (r"CAFILE=C:\certs\ca.pem", False, "requires TLS, which is not enabled on"),
        ("UseTLS=yes", False, "requires TLS, which is not enabled on"),
        ("CA_FILE=other.pem", True, "unknown issuer"),
        ("", True, "does not use TLS, which is required by"),
        ("TLS=off\nCAFILE=good.pem", True, "does not use TLS, which is required by"),
        ("CAFILE=other.pem", True, "unknown issuer"),
        ("CAFILE=./other.pem", True, "unknown issuer"),
        ("CAFILE=palclient.ini", True, "it has no certificate"),
    ],
)
def test_mismatch_causes_warning_with_file_and_cause(fleet, settings, has_tls, cause):
    fleet.start_server(has_tls=has_tls)
    path = fleet.add_client(settings)
    [note] = fleet.list_notes()
    assert note.startswith(f"{path}: ")
    assert cause in note


def test_ca_file_with_mixed_encodings_causes_warning(fleet):
    """Windows PowerShell's ``>>`` appends a new CA as UTF-16, and clients then reject the file."""
    fleet.start_server(has_tls=True)
    appended = OTHER_CA.cert_pem.bytes().decode().encode("utf-16-le")
    ca_file = fleet.add_client("CAFILE=good.pem").with_name("good.pem")
    ca_file.write_bytes(CA.cert_pem.bytes() + appended)
    [note] = fleet.list_notes()
    assert "Save it as UTF-8" in note


def test_ca_file_that_administrator_cannot_read_causes_no_warning(fleet, monkeypatch):
    fleet.start_server(has_tls=True)
    fleet.add_client("CAFILE=good.pem")
    error = ConfigError("cannot be read")
    error.__cause__ = PermissionError()
    monkeypatch.setattr(tls_check, "create_ca_context", Mock(side_effect=error))
    assert fleet.list_notes() == []


@pytest.mark.parametrize(
    "settings",
    [
        "CAFILE=good.pem",
        "TLS=yes",
        "UseTLS=yes",
        r"CAFILE=C:\ProgramData\other.pem",
        "CAFILE=/etc/company/other.pem",
        r"CAFILE=certs\other.pem",
        "CAFILE=GOOD.PEM",
        "LICENSE_SITE_SETTINGS=yes",
    ],
)
def test_settings_that_may_work_on_client_cause_no_warning(fleet, settings):
    fleet.start_server(has_tls=True)
    fleet.add_client(settings)
    assert fleet.list_notes() == []


def test_mismatch_changes_nothing_without_force(fleet):
    fleet.start_server(has_tls=False)
    suitable = [fleet.add_client("", f"pc{number}") for number in range(4)]
    path = fleet.add_client("CAFILE=good.pem", "pc9")
    problem = f"{path}: this client requires TLS"
    for options in (["--dry-run"], ["--check"], []):
        assert problem in fleet.redirect(*options, exit_code=2)
    assert all("27000@old" in file.read_text() for file in (*suitable, path))

    assert f"warning: {problem}" in fleet.redirect("--force")
    assert fleet.servername in path.read_text()


def test_mismatch_of_redirected_client_does_not_block_others(fleet):
    fleet.start_server(has_tls=False)
    finished = fleet.add_client("TLS=yes")
    finished.write_text(finished.read_text().replace("27000@old", fleet.servername))
    path = fleet.add_client("", "pc2")
    assert f"warning: {finished}: this client requires TLS" in fleet.redirect()
    assert fleet.servername in path.read_text()


def test_server_without_port_is_tested_on_port_that_verification_found(fleet, monkeypatch):
    fleet.start_server(has_tls=True)
    fleet.add_client("")
    with closing(ReservedPort("127.0.0.1", 0)) as unused:
        ports = (unused.address[1], fleet.server.port)
        monkeypatch.setattr("palclient.core.failover.topology.DEFAULT_PORTS", ports)
        fleet.servername = "@127.0.0.1"
        [note] = fleet.list_notes()
    assert f"is required by {fleet.server.port}@127.0.0.1" in note


def test_each_distinct_ca_file_is_tested_once(fleet):
    fleet.start_server(has_tls=True)
    for number in range(6):
        fleet.add_client("CAFILE=good.pem", f"pc{number}")
    for name in ("pc4", "pc5"):
        OTHER_CA.cert_pem.write_to_path(fleet.directory / name / "good.pem")
    [note] = fleet.list_notes()
    assert note.startswith(f"{fleet.directory / 'pc4' / 'palclient.ini'} and 1 more: ")
    assert len(fleet.server.requests) == 2  # the administrator's, and one with the right CA


def test_server_that_closes_every_connection_is_not_said_to_require_tls(fleet):
    fleet.serve(lambda _: None)
    fleet.add_client("")
    assert fleet.list_notes() == []


def test_no_access_key_is_sent(fleet, monkeypatch):
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", KEY)
    fleet.start_server(has_tls=False)
    fleet.add_client(f"LICENSE_ACCESS_KEY={KEY}")
    assert fleet.list_notes() == []
    assert len(fleet.server.requests) == 2
    assert KEY.encode() not in b"".join(fleet.server.requests)


@needs_posix("symbolic links and named pipes")
@pytest.mark.parametrize("ca_file", ["link.pem", "pipe.pem", "../outside/ca.pem", "{}/ca.pem"])
def test_ca_file_that_is_no_regular_file_beside_ini_file_is_not_touched(
    fleet, monkeypatch, ca_file
):
    fleet.start_server(has_tls=True)
    outside = fleet.directory / "outside"
    path = fleet.add_client(f"CAFILE={ca_file.format(outside)}")
    outside.mkdir()
    OTHER_CA.cert_pem.write_to_path(outside / "ca.pem")
    path.with_name("link.pem").symlink_to(outside / "ca.pem")
    os.mkfifo(path.with_name("pipe.pem"))
    opened = []
    monkeypatch.setattr(tls_check, "create_ca_context", opened.append)
    assert fleet.list_notes() == []
    assert opened == []


def test_unresponsive_ca_file_is_abandoned_after_path_timeout(fleet, monkeypatch):
    fleet.start_server(has_tls=False)
    fleet.add_client("CAFILE=good.pem")
    released = threading.Event()
    monkeypatch.setattr(tls_check, "create_ca_context", lambda _: released.wait(8) or True)
    try:
        assert fleet.list_notes("--path-timeout", "0.1") == []
    finally:
        released.set()
