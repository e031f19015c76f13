"""Test a single DNS name that resolves to the addresses of all three servers."""

import asyncio
import json
import socket
import threading
from contextlib import ExitStack

import pytest

from palclient import AsyncClient, Client, RetryPolicy, TriadUnavailable
from tests.support.simulated.scripted_triad import problem_body
from tests.support.stubs import faulty_servers
from tests.support.stubs.dns import stub_dns_name
from tests.support.stubs.null_node import build_response
from tests.support.stubs.scripted_nodes import StubMaster

ADDRESS_1 = "127.0.0.1"
ADDRESS_2 = "127.0.0.2"
ADDRESS_3 = "127.0.0.3"
TIMEOUT_S = 30
# Keeps a busy machine from causing extra requests.
LONG_STAGGER = RetryPolicy(stagger_s=5)
MASTER = StubMaster()
STATUS_RESPONSE = MASTER.respond(b"GET /v1/status HTTP/1.1\r\nHost: pool.test\r\n\r\n")
MASTER_STATUS = json.loads(STATUS_RESPONSE.splitlines()[-1])
TERM = MASTER_STATUS["term"]


def standby(role, *, takes_over=False, problem="not-master", **overrides):
    """Return a stub server behavior that reports its status, and rejects all other requests.

    With ``takes_over``, it becomes the master on the first long poll (a request that waits for an
    election). ``problem`` names its error response, and ``overrides`` replaces status fields.
    """
    master = "primary" if problem == "not-master" else None
    status = {**MASTER_STATUS, "role": role, "state": "standby", "master": master, **overrides}
    error = {**status, **problem_body(problem)}
    # A long poll waits for a later term if a master is known, and otherwise for any master.
    long_poll_header = f"After-Term: {TERM}".encode() if master else b"Prefer: wait"

    is_master = threading.Event()

    def serve(connection):
        while request := connection.read_request():
            if request.startswith(b"GET /v1/status"):
                connection.send(build_response(b"200 OK", json.dumps(status)))
            elif is_master.is_set() or (takes_over and long_poll_header in request):
                is_master.set()
                connection.send(MASTER.respond(request))
            else:
                connection.send(build_response(b"%d Refused" % error["status"], json.dumps(error)))

    return serve


def never_responds(connection):
    connection.wait_for_disconnect()


@pytest.fixture
def start_servers(monkeypatch):
    """Yield a function that starts stub servers behind the DNS name pool.test, on the same port.

    It takes a behavior per address (None for no server), and returns the SERVERNAME and the servers
    by address.
    """
    with ExitStack() as stack:

        def start_behind_dns_name(behaviors):
            """Start a stub server at each address that has a behavior, all on the same port.

            Return a SERVERNAME that resolves to all the addresses, and the servers by address.
            """
            stub_dns_name(monkeypatch, "pool.test", behaviors)
            servers = {}
            port = 0
            for address, behavior in behaviors.items():
                skip_unless_bindable(address)
                if behavior is not None:
                    server = faulty_servers.StubServer(behavior, host=address, port=port)
                    servers[address] = stack.enter_context(server)
                    port = server.port
            return f"{port}@pool.test", servers

        yield start_behind_dns_name


def skip_unless_bindable(address):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.create_server((address, 0), family=family).close()
    except OSError:
        pytest.skip(f"needs the loopback address {address}")


@pytest.fixture
def round_robin_triad(start_servers):
    """Start two standbys and the master behind one DNS name; return SERVERNAME and the servers."""
    return start_servers(
        {ADDRESS_1: standby("tertiary"), ADDRESS_2: standby("secondary"), ADDRESS_3: MASTER}
    )


@pytest.fixture
def long_attempts(monkeypatch):
    """With ``timeout=0``, an attempt that times out on a busy machine would not be repeated."""
    monkeypatch.setattr("palclient.core.lease_timing.DEFAULT_ATTEMPT_TIMEOUTS_S", (TIMEOUT_S,))
    monkeypatch.setattr("palclient.core.failover.topology.CONNECT_TIMEOUT_S", TIMEOUT_S)
    # A slow connection would otherwise be overtaken by one to the next address.
    monkeypatch.setattr("palclient.transport.dialer.CONNECTION_ATTEMPT_DELAY_S", TIMEOUT_S)


@pytest.mark.usefixtures("long_attempts")
@pytest.mark.parametrize("timeout_s", [0, TIMEOUT_S])
def test_checkout_finds_master_at_last_address(round_robin_triad, timeout_s):
    servername, _ = round_robin_triad
    with Client(servername) as client:
        lease = client.checkout("F", timeout=timeout_s)
        assert lease.valid


def test_async_checkout_finds_master_at_last_address(round_robin_triad):
    servername, _ = round_robin_triad

    async def check_out():
        async with AsyncClient(servername) as client:
            lease = await client.checkout("F", timeout=TIMEOUT_S)
            return lease.valid

    assert asyncio.run(check_out())


def test_new_connections_go_straight_to_master(start_servers):
    """The master closes each connection, but the client remembers its address."""

    def respond_once(connection):
        connection.send(MASTER.respond(connection.read_request()))

    servername, servers = start_servers({ADDRESS_1: standby("tertiary"), ADDRESS_2: respond_once})
    # A long delay before trying the next address keeps a busy machine from adding requests.
    with Client(servername, retry=LONG_STAGGER) as client:
        for _ in range(3):
            client.checkout("F", timeout=TIMEOUT_S).checkin()
    assert len(servers[ADDRESS_1].requests) == 1


def test_status_finds_master_at_last_address(round_robin_triad):
    servername, _ = round_robin_triad
    with Client(servername) as client:
        assert client.status(timeout=TIMEOUT_S).master is not None


@pytest.mark.long(each_python=True)
def test_status_finds_master_when_first_address_is_frozen(start_servers):
    servername, _ = start_servers(
        {ADDRESS_1: never_responds, ADDRESS_2: standby("tertiary"), ADDRESS_3: MASTER}
    )
    with Client(servername) as client:
        status = client.status(timeout=TIMEOUT_S)
    assert status.nodes == (status.master,)


@pytest.mark.long
def test_lease_survives_requests_while_its_server_stalls(start_servers):
    """The name's second address leads to the master of an unrelated cluster."""
    is_running = threading.Event()
    is_running.set()

    def stalling_master(connection):
        while (request := connection.read_request()) and is_running.wait(TIMEOUT_S):
            connection.send(MASTER.respond(request))

    unrelated = standby("primary", cluster="other", state="master")
    servername, servers = start_servers({ADDRESS_1: stalling_master, ADDRESS_2: unrelated})
    with Client(servername) as client, client.checkout("F", timeout=TIMEOUT_S) as lease:
        is_running.clear()
        assert client.status(timeout=2).master is None
        with pytest.raises(TriadUnavailable):
            client.usage(timeout=7)
        assert servers[ADDRESS_2].requests
        assert lease.valid
        is_running.set()


def test_status_reports_standby_when_other_address_is_down(start_servers):
    servername, _ = start_servers({ADDRESS_1: standby("tertiary"), ADDRESS_2: None})
    with Client(servername) as client:
        assert client.status(timeout=TIMEOUT_S).nodes[0].state == "standby"


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("master", [None, never_responds], ids=["refused", "frozen"])
@pytest.mark.parametrize("position", [0, 2])
def test_unreachable_master_leads_to_long_poll_at_secondary(start_servers, master, position):
    """The secondary grants a seat only to a long poll, a request that waits for a new master."""
    behaviors = [standby("tertiary"), standby("secondary", takes_over=True)]
    behaviors.insert(position, master)
    servername, _ = start_servers(
        dict(zip((ADDRESS_1, ADDRESS_2, ADDRESS_3), behaviors, strict=True))
    )
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid


@pytest.mark.usefixtures("long_attempts")
def test_master_of_another_cluster_is_ignored(start_servers):
    """The name resolves to a standby of one cluster, and to the master of a different one.

    The client contacts that master, but must not accept it.
    """
    servername, servers = start_servers(
        {ADDRESS_1: standby("tertiary", cluster="other"), ADDRESS_2: MASTER}
    )
    with Client(servername) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=0)
    assert servers[ADDRESS_2].requests


def test_master_is_found_over_ipv6(start_servers):
    servername, _ = start_servers({ADDRESS_1: standby("tertiary"), "::1": MASTER})
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid


@pytest.mark.parametrize("listens_on_ipv6", [False, True])
def test_dual_stack_server_gets_long_poll_over_ipv4(start_servers, listens_on_ipv6):
    """One server has two addresses. Only the IPv4 one may get the request to await the election."""
    over_ipv4 = standby("primary", problem="electing", takes_over=True)
    over_ipv6 = standby("primary", problem="electing") if listens_on_ipv6 else None
    servername, servers = start_servers({ADDRESS_1: over_ipv4, "::1": over_ipv6})
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid
    if listens_on_ipv6:
        assert b"Prefer: wait" not in b"".join(servers["::1"].requests)


@pytest.mark.long(each_python=True)
def test_closed_ipv6_port_of_standby_is_not_mistaken_for_failed_master(start_servers):
    """The client would then long-poll the standby, which would take over and serve the request."""
    servername, _ = start_servers({ADDRESS_1: standby("secondary", takes_over=True), "::1": None})
    with Client(servername) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=1)


def test_name_in_three_server_list_uses_only_its_first_address(round_robin_triad):
    """Only a SERVERNAME with a single entry treats a name's addresses as separate servers."""
    multi_address_entry, servers = round_robin_triad
    port = servers[ADDRESS_3].port
    with Client(f"{multi_address_entry},{port}@{ADDRESS_3},{port}@{ADDRESS_1}") as client:
        client.checkout("F", timeout=TIMEOUT_S).checkin()
    assert not servers[ADDRESS_2].connections


@pytest.mark.usefixtures("long_attempts")
def test_proxy_name_uses_only_its_first_address(round_robin_triad):
    """pool.test has three addresses. Those of a proxy must not be searched for a master."""
    servername, servers = round_robin_triad
    proxy = f"http://pool.test:{servers[ADDRESS_1].port}"
    with Client(servername, proxy=proxy) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=0)
    assert sum(b"/v1/usage" in request for request in servers[ADDRESS_1].requests) == 1
    assert not servers[ADDRESS_2].connections
