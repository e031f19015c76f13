"""Windows and macOS allow binding a specific address whose port has a wildcard listener.

SO_REUSEPORT imitates that on Linux, with a loopback listener in place of the wildcard one.
"""

import socket
from types import SimpleNamespace

import pytest

from fakeserver.http import ports
from palclient import read_license_file
from palserver.config.host import machine
from tests.support.ports import free_ports
from tests.support.processes import servers
from tests.support.systems import needs_linux

pytestmark = needs_linux("SO_REUSEPORT imitates the other systems")
HOST = "127.0.0.1"


@pytest.fixture
def default_ports(monkeypatch):
    """Two default ports. Another server listens on the first, but it can still be bound."""
    bind = socket.socket.bind

    # Imitate macOS, where such a bind succeeds, and palserver must probe for the other server.
    def bind_shared(self, address):
        self.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        bind(self, address)

    port_numbers = free_ports(2)
    monkeypatch.setattr(socket.socket, "bind", bind_shared)
    monkeypatch.setattr("palclient.platforms.addresses.sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(ports, "DEFAULT_PORTS", port_numbers)
    monkeypatch.setattr(machine, "DEFAULT_PORTS", port_numbers)
    with socket.create_server((HOST, port_numbers[0])):
        yield port_numbers


def test_fakeserver_skips_default_port_with_wildcard_listener(default_ports):
    """Another server listens on the first port, although binding it would succeed, as on macOS."""
    with ports.bind_default_port(HOST) as listener:
        assert listener.getsockname()[1] == default_ports[1]


@pytest.mark.parametrize("index, is_explicit", [(0, False), (0, True), (1, True)])
def test_palserver_binds_port_and_warns_if_another_server_shares_it(
    default_ports, index, is_explicit
):
    """Another server listens on ``default_ports[0]``, but binding it succeeds, as on macOS."""
    port = default_ports[index]
    [server] = read_license_file(
        f"SERVER {HOST} ANY {port if is_explicit else ''}\n".encode()
    ).servers
    alerts = []
    [listener] = machine.open_listeners(server, None, alerts)
    with listener:
        assert listener.getsockname()[1] == port
    assert (f"Port {port} is also used" in str(alerts)) == (index == 0)


@pytest.mark.real
def test_shared_port_warning_appears_in_log_and_status(tmp_path, monkeypatch):
    # Make the server process believe that another one listens on its port. The patch applies only
    # if the server is started with clock_offset_s.
    patch = "import palserver.config.host.machine as m; m.would_shadow_listener = lambda *_: True\n"
    monkeypatch.setattr(servers, "CONTROLLABLE_PALSERVER", patch + servers.CONTROLLABLE_PALSERVER)
    with servers.ServerProcess(tmp_path) as server:
        warning = f"Port {server.port} is also used by another server"
        assert warning in str(server.start(clock_offset_s=0).status().get("warnings"))
        server.wait_for_log(warning)
