"""Finding this machine's SERVER line, and listening on its address."""

import errno
import io
import os
import socket
from unittest.mock import Mock

import pytest

from palclient import ConfigError, LicenseFile, ServerLine
from palclient.platforms.addresses import resolve_local_addresses
from palserver.config.host import machine
from palserver.model.addresses import DEFAULT_PORTS

pytestmark = pytest.mark.usefixtures("local_addresses")

OURS = "0200deadbee1"
OTHER = "0200deadbee2"
WILDCARD = "0.0.0.0"  # noqa: S104


def make_line(host="lic1", port=27000, hostid=OURS):
    return ServerLine(host=host, hostid=hostid, port=port)


def find_role(hostids, node=None, running=None, hosts=("lic1", "lic2", "lic3")):
    lines = [make_line(host, hostid=hostid) for host, hostid in zip(hosts, hostids, strict=False)]
    role, _ = machine.find_local_server_line(
        LicenseFile(servers=tuple(lines)), [OURS], node, running
    )
    return role.value


@pytest.mark.parametrize(
    "hostids, node, running, role",
    [
        ([OTHER, OURS, OTHER], None, None, "secondary"),
        ([OURS, OTHER, OURS], None, None, "tertiary"),
        ([OURS] * 3, "secondary", None, "secondary"),
        ([OURS] * 3, "primary", make_line("LIC2"), "secondary"),
        ([OURS] * 3, "primary", make_line("lic2", port=1), "primary"),
    ],
)
def test_line_is_chosen_by_hostid_running_endpoint_node_and_address(
    local_addresses, hostids, node, running, role
):
    local_addresses["lic3"] = ["192.0.2.3"]
    assert find_role(hostids, node, running) == role


def test_node_decides_between_lines_with_running_endpoint():
    assert find_role([OURS] * 3, "tertiary", make_line(), hosts=["lic1"] * 3) == "tertiary"


@pytest.mark.parametrize(
    "hostids, node, message",
    [
        ([OURS], "secondary", "single-server"),
        ([OTHER], "primary", "host ID"),
        ([OURS, OTHER, OTHER], "secondary", "host ID"),
        ([OURS, OTHER, OURS], None, "primary, tertiary"),
    ],
)
def test_missing_or_ambiguous_line_is_rejected(hostids, node, message):
    with pytest.raises(ConfigError, match=message):
        find_role(hostids, node)


@pytest.mark.parametrize(
    "listen, endpoint",
    [(None, ("lic1", 27000)), ("LIC2", ("lic2", 27000)), ("[::1]:65535", ("::1", 65535))],
)
def test_listen_setting_overrides_server_line(listen, endpoint):
    assert machine.get_listen_endpoint(make_line(), listen) == endpoint


@pytest.mark.parametrize("address", [WILDCARD, "::"])
def test_wildcard_address_needs_no_lookup(address):
    assert machine.resolve_listen_addresses(make_line(), address) == [address]


@pytest.mark.parametrize(
    "listen, message",
    [
        (None, "SERVER line"),
        ("lic2", "HOST:PORT"),
        ("5@lic1", "0.0.0.0:5 "),
        ("lic1:65536", "range"),
    ],
)
def test_unusable_listen_address_is_rejected(listen, message):
    with pytest.raises(ConfigError, match=message):
        machine.resolve_listen_addresses(make_line(), listen)


@pytest.mark.parametrize("listen, advice", [(None, "SERVER line"), ("5@lic1", "0.0.0.0:5 ")])
def test_failed_lookup_is_not_reported_as_another_machine(monkeypatch, listen, advice):
    failure = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=failure))
    monkeypatch.setattr(machine, "resolve_local_addresses", resolve_local_addresses)
    with pytest.raises(ConfigError, match=r"the DNS lookup failed \(Temporary failure") as exc_info:
        machine.resolve_listen_addresses(make_line(), listen)
    assert "hosts file" in exc_info.value.advice
    assert advice in exc_info.value.advice


@pytest.mark.parametrize(
    "host, addresses, expected",
    [
        ("lic1", ["127.0.1.1"], WILDCARD),
        ("lic1", ["127.0.1.1", "192.0.2.1"], None),
        ("lic1", [], None),
        ("lic1.localhost.", ["127.0.0.1"], None),
        ("127.0.0.1", ["127.0.0.1"], None),
    ],
)
def test_wildcard_is_chosen_only_for_unintended_loopback(
    local_addresses, host, addresses, expected
):
    local_addresses[host] = addresses
    assert machine.choose_wildcard_address(make_line(host)) == expected


class StubNetwork:
    """Stands in for the sockets of host lic1. Both tables are keyed by (address, port)."""

    def __init__(self):
        self.errors = {}
        self.sockets = {}

    def bind(self, *endpoint):
        """Replace `machine.bind`: raise the configured error, or return a stand-in socket."""
        if endpoint in self.errors:
            raise OSError(self.errors[endpoint], "cannot bind")
        self.sockets[endpoint] = io.BytesIO()
        return self.sockets[endpoint]

    def list_open(self):
        """Return the endpoints that are still bound."""
        return [endpoint for endpoint, sock in self.sockets.items() if not sock.closed]


@pytest.fixture
def network(monkeypatch, local_addresses):
    network = StubNetwork()
    local_addresses["lic1"] = ["192.0.2.1", "192.0.2.2"]
    monkeypatch.setattr(machine, "bind", network.bind)
    monkeypatch.setattr(machine, "would_shadow_listener", lambda *_: False)
    return network


def test_first_default_port_that_is_free_on_all_addresses_is_used(network):
    network.errors["192.0.2.2", DEFAULT_PORTS[0]] = errno.EADDRINUSE
    assert len(machine.open_listeners(make_line(port=None), None)) == 2
    assert network.list_open() == [("192.0.2.1", DEFAULT_PORTS[1]), ("192.0.2.2", DEFAULT_PORTS[1])]


@pytest.mark.parametrize(
    "port, listen, code, message",
    [
        (80, None, errno.EACCES, f"port 80 .*{os.strerror(errno.EACCES)}.*SERVER line"),
        (80, "lic1", errno.EADDRINUSE, "is already in use.*SERVER line"),
        (1, "lic1:80", errno.EADDRINUSE, "port 80 .*--listen"),
        (None, None, errno.EADDRINUSE, str(DEFAULT_PORTS[-1])),
    ],
)
def test_bind_error_names_cause_and_where_port_is_set(network, port, listen, code, message):
    network.errors = {("192.0.2.2", number): code for number in (80, *DEFAULT_PORTS)}
    with pytest.raises(ConfigError, match=f"(?s){message}"):
        machine.open_listeners(make_line(port=port), listen)
    assert network.list_open() == []


@pytest.mark.usefixtures("network")
def test_shadowing_other_server_causes_only_warning(monkeypatch):
    monkeypatch.setattr(machine, "would_shadow_listener", lambda address, _: address == "192.0.2.2")
    (alert,) = machine.check_listen_after_restart(make_line(), None, current_port=1)
    assert "192.0.2.2" in alert.text
    assert len(machine.open_listeners(make_line(), None)) == 2


@pytest.mark.parametrize("port, is_bound", [(27001, True), (27000, False), (None, False)])
def test_restart_check_briefly_binds_only_new_port(network, port, is_bound):
    assert machine.check_listen_after_restart(make_line(port=port), None, current_port=27000) == []
    assert {number for _, number in network.sockets} == ({port} if is_bound else set())
    assert network.list_open() == []


@pytest.mark.parametrize(
    "address, is_supported, expected",
    [("::", True, True), ("::", False, False), ("::1", True, False)],
)
def test_only_ipv6_wildcard_also_accepts_ipv4(monkeypatch, address, is_supported, expected):
    sockets = Mock(has_dualstack_ipv6=lambda: is_supported)
    monkeypatch.setattr(machine, "socket", sockets)
    machine.bind(address, 27000)
    assert sockets.create_server.call_args.kwargs["dualstack_ipv6"] is expected
