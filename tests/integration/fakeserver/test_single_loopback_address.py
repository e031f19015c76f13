"""A customer's license on a machine whose only loopback address is 127.0.0.1, such as a Mac."""

import errno
import socket
from contextlib import ExitStack

import pytest

from fakeserver import FakeTriad
from fakeserver.__main__ import main
from fakeserver.backends import triad_config
from fakeserver.backends.triad_config import TriadOptions, build_triad_config
from fakeserver.http import ports as ports_module
from palclient import Client
from palserver.model.roles import ROLES
from tests.support.ports import free_ports
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S, PythonProcess

pytestmark = pytest.mark.real

HOST = "127.0.0.1"
SAME_PORT = ("lic1:27000", "lic2:27000", "lic3:27000")
NO_PORTS = ("lic1:", "lic2:", "lic3:")

# Other tests may be using port 27000, so the first argument replaces the default range.
NODE_PROGRAM = """
import sys
from fakeserver.__main__ import main
from fakeserver.backends import triad_config

triad_config.can_bind = lambda host: host == "127.0.0.1"
triad_config.DEFAULT_PORTS = [int(port) for port in sys.argv[1].split(",")]
sys.exit(main(sys.argv[2:]))
"""


@pytest.fixture(autouse=True)
def loopback_hosts(monkeypatch):
    """The addresses that can be bound. A test may add more."""
    hosts = {HOST}
    bind = socket.socket.bind

    def bind_if_available(sock, address):
        if address[0] not in hosts:
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")
        bind(sock, (HOST, address[1]))

    monkeypatch.setattr(socket.socket, "bind", bind_if_available)
    return hosts


def write_license(directory, servers):
    """Write a license for servers that are given as ``host:port``."""
    lines = [f"SERVER {server.replace(':', ' ANY ')}" for server in servers]
    lines += ["VENDOR acme", "FEATURE X acme 1.0 permanent 2", ""]
    path = directory / "license.dat"
    path.write_text("\n".join(lines), "ascii")
    return path


def choose_addresses(directory, servers, **options):
    license_file = write_license(directory, servers)
    return list(build_triad_config(TriadOptions(license_file=license_file, **options)).addresses)


@pytest.mark.parametrize(
    "servers, triad_ports, standalone_ports",
    [
        (SAME_PORT, [0, 0, 0], [27000, 27001, 27002]),
        (("lic1:5053", "lic2:5053", "lic3:5053"), [0, 0, 0], [27000, 27001, 27002]),
        (("lic1:5001", "lic2:5002", "lic3:5003"), [5001, 5002, 5003], [5001, 5002, 5003]),
        (("lic1:5053", "lic2:5053", "lic3:27000"), [0, 0, 27000], [27001, 27002, 27000]),
        (("lic1:27000", f"{HOST}:27000", "lic3:27000"), [0, 27000, 0], [27001, 27000, 27002]),
        (NO_PORTS, [None, None, None], [27000, 27001, 27002]),
        ((f"{HOST}:", "lic2:27000", "lic3:"), [None, 27000, None], [27001, 27000, 27002]),
    ],
)
def test_only_clashing_ports_are_replaced(tmp_path, servers, triad_ports, standalone_ports):
    assert choose_addresses(tmp_path, servers) == [(HOST, port) for port in triad_ports]
    addresses = choose_addresses(tmp_path, servers, is_standalone=True)
    assert addresses == [(HOST, port) for port in standalone_ports]


@pytest.mark.parametrize("ports", [(5001, 5002, 5003), (5001, 5001, 5001)])
def test_explicit_ports_are_obeyed(tmp_path, ports):
    assert choose_addresses(tmp_path, SAME_PORT, ports=ports) == [(HOST, port) for port in ports]


@pytest.mark.parametrize(
    "hosts, port", [((HOST, "::1", "127.0.0.9"), 27000), ((HOST, HOST, HOST), 0)]
)
def test_explicit_hosts_are_obeyed(tmp_path, hosts, port):
    assert choose_addresses(tmp_path, SAME_PORT, hosts=hosts) == [(host, port) for host in hosts]


def test_loopback_address_in_file_is_obeyed(tmp_path):
    addresses = choose_addresses(tmp_path, ("lic1:27000", "127.0.0.7:27000", "lic3:27000"))
    assert addresses == [(HOST, 0), ("127.0.0.7", 27000), (HOST, 0)]


@pytest.mark.parametrize("is_standalone", [False, True])
@pytest.mark.parametrize("servers, port", [(SAME_PORT, 27000), (NO_PORTS, None)])
def test_machine_with_three_addresses_keeps_ports(
    tmp_path, loopback_hosts, servers, port, is_standalone
):
    loopback_hosts.update({"127.0.0.2", "127.0.0.3"})
    addresses = choose_addresses(tmp_path, servers, is_standalone=is_standalone)
    assert addresses == [(HOST, port), ("127.0.0.2", port), ("127.0.0.3", port)]
    assert choose_addresses(tmp_path, servers, hosts=[HOST] * 3) == [(HOST, port)] * 3


def test_lines_without_port_get_different_default_ports(tmp_path, monkeypatch):
    first, second, third = ports = free_ports(3)
    monkeypatch.setattr(ports_module, "DEFAULT_PORTS", ports)
    license_file = write_license(tmp_path, ("lic1:", "lic2:", f"lic3:{first}"))
    with FakeTriad(license_file=license_file, in_process=True) as triad:
        assert [node.port for node in triad.nodes] == [second, third, first]


@pytest.mark.long
@pytest.mark.parametrize("in_process, tls", [(False, True), (True, False)])
def test_triad_serves_and_fails_over(tmp_path, in_process, tls):
    license_file = write_license(tmp_path, SAME_PORT)
    with FakeTriad(license_file=license_file, in_process=in_process, tls=tls) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        master.kill()
        ini = triad.write_ini(tmp_path / "client.ini")
        with Client(ini=ini, timeout=WAIT_TIMEOUT_S) as client, client.checkout("X"):
            assert triad.wait_for_master(WAIT_TIMEOUT_S) is not master
            assert triad.usage()["features"][0]["in_use"] == 1
        master.restart()
        assert master.status(timeout=WAIT_TIMEOUT_S)["role"] == master.role


@pytest.mark.long
def test_standalone_nodes_find_each_other(tmp_path):
    ports = free_ports(3)
    arguments = [",".join(map(str, ports)), "--license", str(write_license(tmp_path, SAME_PORT))]
    arguments += ["--heartbeat", str(FAST_HEARTBEAT_S)]
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                PythonProcess(
                    NODE_PROGRAM, *arguments, "--node", role, "--state-dir", str(tmp_path / role)
                )
            )
            for role in ROLES
        ]
        servers = [node.wait_for_line(HOST).split()[1] for node in nodes]
        assert servers == [f"{port}@{HOST}" for port in ports]
        client = stack.enter_context(Client(servers=",".join(servers), timeout=WAIT_TIMEOUT_S))
        with client.checkout("X") as lease:
            assert lease.feature == "X"


@pytest.mark.parametrize("is_wildcard", [False, True])
def test_standalone_node_explains_port_in_use(tmp_path, monkeypatch, capsys, is_wildcard):
    """macOS would let the node take over the connections of a server that listens on 0.0.0.0."""
    with socket.create_server((HOST, 0)) as listener:
        port = listener.getsockname()[1]
        if is_wildcard:
            listener.close()
            monkeypatch.setattr(
                "palclient.platforms.addresses.would_shadow_listener", lambda *_: True
            )
        monkeypatch.setattr(triad_config, "DEFAULT_PORTS", [port, *free_ports(2)])
        # If the port were bound, the wrong host ID would make the command exit instead of serving.
        license_file = write_license(tmp_path, SAME_PORT)
        license_file.write_text(license_file.read_text().replace("ANY", "1"))
        arguments = ["--license", str(license_file), "--node", "primary", "--hostid", "9"]
        assert main([*arguments, "--state-dir", str(tmp_path / "state")]) == 2
    notice, error = capsys.readouterr().err.splitlines()
    assert notice.startswith(f"Simulating lic1 on {HOST}, lic2 on {HOST}, lic3 on {HOST}.")
    assert error.startswith(f"Cannot bind port {port} on {HOST}: ")
    assert error.endswith("Free this port, or give each SERVER line a different port.")
