"""palserver as a process, which runs on the Proactor loop on Windows."""

import json
import socket
import struct

import pytest

from palserver.state_dir import admin_channel
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import HOST, ServerProcess
from tests.support.processes.windows_events import CTRL_BREAK, CTRL_C, send_console_event
from tests.support.stubs.faulty_servers import LINGER_FORMAT
from tests.support.systems import is_private, windows_only

pytestmark = pytest.mark.real


@pytest.fixture
def server(tmp_path):
    """Yield a server that is not started yet, and check its log for tracebacks afterwards."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log


def test_license_and_admin_ports_survive_connection_resets(server):
    """Port scanners reset a connection before it is accepted, and crashing clients mid-request."""
    server.start()
    admin_port = json.loads((server.state_dir / admin_channel.ADMIN_FILE).read_bytes())["port"]
    for port in (server.port, admin_port):
        for payload in (b"", b"GET /v1/sta", b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n"):
            for _ in range(15):
                with socket.create_connection((HOST, port), WAIT_TIMEOUT_S) as sock:
                    # With a zero linger time, closing the socket sends a reset.
                    sock.setsockopt(
                        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
                    )
                    sock.sendall(payload)

    assert server.checkout().status == 201
    # The report uses the admin port. "ann" is the checkout's default user.
    assert "ann" in server.run_command("report").stdout


def test_state_files_are_private_in_shared_directory(server):
    """A directory with unrelated files keeps its permissions, so each file needs its own."""
    server.state_dir.mkdir()
    (server.state_dir / "notes.txt").touch()
    assert server.start().checkout().status == 201
    assert server.run_command("report").returncode == 0

    names = {path.name for path in server.state_dir.iterdir()} - {"notes.txt"}
    assert {"seats.db", admin_channel.ADMIN_FILE} <= names
    assert [name for name in names if not is_private(server.state_dir / name)] == []


@windows_only
@pytest.mark.parametrize("event", [CTRL_C, CTRL_BREAK])
def test_ctrl_c_or_break_stops_server_cleanly_and_preserves_seats(server, event):
    grant = server.start().checkout().body
    send_console_event(server.process.pid, event)
    assert server.process.wait(WAIT_TIMEOUT_S) == 0
    server.wait_for_log("Stopping.")

    server.kill()
    assert server.start().renews(grant["id"])
