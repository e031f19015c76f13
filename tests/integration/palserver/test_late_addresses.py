"""A machine whose addresses come after the start, as from DHCP at boot."""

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

LATE = "127.0.0.2"


@pytest.fixture
def addresses(monkeypatch):
    """What the name ``lic1`` stands for at the moment."""
    found = []
    monkeypatch.setattr(machine, "resolve_local_addresses", lambda _host: list(found))
    monkeypatch.setattr(address_monitor, "FAST_POLL_INTERVAL_S", 0.05)
    return found


@contextmanager
def service(folder):
    """Run a server as the Windows service does; yield its port once it has reported."""
    port, ready = free_port(), threading.Event()
    lines = [f"SERVER lic1 ANY {port}", f"VENDOR v{port}"]
    lines += [f"FEATURE F v{port} 1.0 permanent 5 SIGN=0123ABCD", ""]
    (folder / "license.dat").write_text("\n".join(lines))
    settings = Settings(license=folder / "license.dat", state_dir=folder / "state")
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


def listens(address, port):
    """Return whether a connection is accepted."""
    with suppress(OSError), socket.create_connection((address, port), 5):
        return True
    return False


def test_a_service_waits_for_its_first_address_and_takes_later_ones(tmp_path, addresses):
    """Without a restart."""
    try:
        machine.bind(LATE, 0).close()
    except OSError:
        pytest.skip("this system has one loopback address")
    with service(tmp_path) as port:
        addresses.append(LATE)
        wait_until(lambda: listens(LATE, port), "it listens")
        assert not listens(HOST, port)
        addresses.append(HOST)
        wait_until(lambda: listens(HOST, port), "it listens on the second address")
        assert ProtocolClient(port).checkout().status == 201


def test_a_service_that_waits_can_be_stopped(tmp_path, addresses):
    """Its log says what it waits for."""
    with service(tmp_path):
        assert not addresses
    logs = "".join(each.read_text("utf-8") for each in (tmp_path / "state").glob("*.log"))
    assert "Waiting for lic1" in logs
