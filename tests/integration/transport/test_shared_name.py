"""A single DNS name that has the addresses of all three servers."""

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

FIRST, SECOND, THIRD = "127.0.0.1", "127.0.0.2", "127.0.0.3"
TIMEOUT_S = 30
# Keeps a busy machine from causing extra requests.
PATIENT = RetryPolicy(stagger_s=5)
MASTER = StubMaster()
STATUS_RESPONSE = MASTER.respond(b"GET /v1/status HTTP/1.1\r\nHost: pool.test\r\n\r\n")
MASTER_STATUS = json.loads(STATUS_RESPONSE.splitlines()[-1])
TERM = MASTER_STATUS["term"]


def standby(role, *, takes_over=False, refusal="not-master", **overrides):
    """Imitate a standby. With ``takes_over``, it serves a request that waits for a new master."""
    master = "primary" if refusal == "not-master" else None
    status = {**MASTER_STATUS, "role": role, "state": "standby", "master": master, **overrides}
    error = {**status, **problem_body(refusal)}
    long_poll_header = f"After-Term: {TERM}".encode() if master else b"Prefer: wait"

    is_master = threading.Event()

    def serve(visit):
        while request := visit.read_request():
            if request.startswith(b"GET /v1/status"):
                visit.send(build_response(b"200 OK", json.dumps(status)))
            elif is_master.is_set() or (takes_over and long_poll_header in request):
                is_master.set()
                visit.send(MASTER.respond(request))
            else:
                visit.send(build_response(b"%d Refused" % error["status"], json.dumps(error)))

    return serve


def frozen(visit):
    visit.wait_for_disconnect()


@pytest.fixture
def start_pool(monkeypatch):
    """Start a server on each address whose behavior is not None; return SERVERNAME and them."""
    with ExitStack() as stack:

        def start(behaviors):
            stub_dns_name(monkeypatch, "pool.test", behaviors)
            servers = {}
            port = 0
            for address, behavior in behaviors.items():
                require_address(address)
                if behavior is not None:
                    server = faulty_servers.StubServer(behavior, host=address, port=port)
                    servers[address] = stack.enter_context(server)
                    port = server.port
            return f"{port}@pool.test", servers

        yield start


def require_address(address):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.create_server((address, 0), family=family).close()
    except OSError:
        pytest.skip(f"needs the loopback address {address}")


@pytest.fixture
def pool(start_pool):
    return start_pool({FIRST: standby("tertiary"), SECOND: standby("secondary"), THIRD: MASTER})


@pytest.mark.parametrize("timeout_s", [0, TIMEOUT_S])
def test_checkout_finds_master_at_last_address(pool, timeout_s):
    servername, _ = pool
    with Client(servername) as client:
        lease = client.checkout("F", timeout=timeout_s)
        assert lease.valid


def test_async_checkout_finds_master_at_last_address(pool):
    servername, _ = pool

    async def check_out():
        async with AsyncClient(servername) as client:
            lease = await client.checkout("F", timeout=TIMEOUT_S)
            return lease.valid

    assert asyncio.run(check_out())


def test_new_connections_go_straight_to_master(start_pool):
    def respond_once(visit):
        visit.send(MASTER.respond(visit.read_request()))

    servername, servers = start_pool({FIRST: standby("tertiary"), SECOND: respond_once})
    with Client(servername, retry=PATIENT) as client:
        for _ in range(3):
            client.checkout("F", timeout=TIMEOUT_S).checkin()
    assert len(servers[FIRST].requests) == 1


def test_status_finds_master_at_last_address(pool):
    servername, _ = pool
    with Client(servername) as client:
        assert client.status(timeout=TIMEOUT_S).master is not None


def test_status_keeps_standby_when_other_addresses_fail(start_pool):
    servername, _ = start_pool({FIRST: standby("tertiary"), SECOND: None})
    with Client(servername) as client:
        assert client.status(timeout=TIMEOUT_S).nodes[0].state == "standby"


@pytest.mark.parametrize("master", [None, frozen], ids=["refused", "frozen"])
@pytest.mark.parametrize("position", [0, 2])
def test_unreachable_master_leads_to_long_poll_at_secondary(start_pool, master, position):
    behaviors = [standby("tertiary"), standby("secondary", takes_over=True)]
    behaviors.insert(position, master)
    servername, _ = start_pool(dict(zip((FIRST, SECOND, THIRD), behaviors, strict=True)))
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid


def test_master_of_another_cluster_is_ignored(start_pool):
    servername, servers = start_pool({FIRST: standby("tertiary", cluster="other"), SECOND: MASTER})
    with Client(servername) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=0)
    assert servers[SECOND].requests


def test_master_is_found_over_ipv6(start_pool):
    servername, _ = start_pool({FIRST: standby("tertiary"), "::1": MASTER})
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid


@pytest.mark.parametrize("listens_on_ipv6", [False, True])
def test_dual_stack_server_gets_long_poll_over_ipv4(start_pool, listens_on_ipv6):
    over_ipv4 = standby("primary", refusal="electing", takes_over=True)
    over_ipv6 = standby("primary", refusal="electing") if listens_on_ipv6 else None
    servername, servers = start_pool({FIRST: over_ipv4, "::1": over_ipv6})
    with Client(servername) as client:
        lease = client.checkout("F", timeout=TIMEOUT_S)
        assert lease.valid
    if listens_on_ipv6:
        assert b"Prefer: wait" not in b"".join(servers["::1"].requests)


def test_dual_stack_standby_is_not_told_that_master_failed(start_pool):
    servername, _ = start_pool({FIRST: standby("secondary", takes_over=True), "::1": None})
    with Client(servername) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=1)


def test_triad_entry_uses_only_one_address(pool):
    entry, servers = pool
    port = servers[THIRD].port
    with Client(f"{entry},{port}@{THIRD},{port}@{FIRST}") as client:
        client.checkout("F", timeout=TIMEOUT_S).checkin()
    assert not servers[SECOND].connections


def test_proxy_uses_only_one_address(pool):
    servername, servers = pool
    proxy = f"http://pool.test:{servers[FIRST].port}"
    with Client(servername, proxy=proxy) as client, pytest.raises(TriadUnavailable):
        client.usage(timeout=0)
    assert sum(b"/v1/usage" in request for request in servers[FIRST].requests) == 1
    assert not servers[SECOND].connections
