"""Addresses that appear after the server has started, as with DHCP at boot."""

import socket
import threading
from contextlib import contextmanager, suppress

import pytest

from palserver.config.host import address_monitor, machine
from palserver.config.settings import Settings
from palserver.process import LicenseServer
from tests.support.etcd.cluster import free_port
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ProtocolClient

pytestmark = pytest.mark.real

OTHER_LOOPBACK = "127.0.0.2"


@pytest.fixture
def host_addresses(monkeypatch):
    """The addresses that the server's host name resolves to. The list starts empty."""
    current_addresses = []
    monkeypatch.setattr(
        machine, "resolve_local_addresses", lambda *_, **__: list(current_addresses)
    )
    monkeypatch.setattr(address_monitor, "FAST_POLL_INTERVAL_S", 0.05)
    return current_addresses


@contextmanager
def run_as_service(directory):
    """Run a server on a thread, as the Windows service does, and yield its port when ready."""
    port = free_port()
    ready = threading.Event()
    lines = [f"SERVER lic1 ANY {port}", f"VENDOR v{port}"]
    lines += [f"FEATURE F v{port} 1.0 permanent 5 SIGN=0123ABCD", ""]
    (directory / "license.dat").write_text("\n".join(lines))
    settings = Settings(license=directory / "license.dat", state_dir=directory / "state")
    server = LicenseServer(settings, ready.set, wait_for_address=True)
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        assert ready.wait(WAIT_TIMEOUT_S)
        yield port
    finally:
        server.stop()
        thread.join(WAIT_TIMEOUT_S)
    assert not thread.is_alive()


def is_listening(address, port):
    with suppress(OSError), socket.create_connection((address, port), 5):
        return True
    return False


def test_service_listens_on_new_addresses_without_restart(tmp_path, host_addresses):
    try:
        machine.bind(OTHER_LOOPBACK, 0).close()
    except OSError:
        pytest.skip("this system has one loopback address")
    with run_as_service(tmp_path) as port:
        host_addresses.append(OTHER_LOOPBACK)
        wait_until(lambda: is_listening(OTHER_LOOPBACK, port), "the first address is bound")
        assert not is_listening(HOST, port)

        host_addresses.append(HOST)
        wait_until(lambda: is_listening(HOST, port), "the second address is bound")
        assert ProtocolClient(port).checkout().status == 201


def test_service_without_address_logs_wait_and_stops_cleanly(tmp_path, host_addresses):
    with run_as_service(tmp_path):
        assert not host_addresses
    logs = "".join(path.read_text("utf-8") for path in (tmp_path / "state").glob("*.log"))
    assert "Waiting for lic1" in logs
