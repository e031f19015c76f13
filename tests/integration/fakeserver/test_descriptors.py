"""More connections than descriptors: a node serves newcomers, stays master and writes no flood."""

from __future__ import annotations

import http.client
import json
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from fakeserver import FakeNode, FakeTriad
from palclient import Client
from palserver.model.limits import MAX_LONG_POLL_S
from tests.support.processes.children import SLOW_HEARTBEAT_S, wait_until

resource = pytest.importorskip("resource", reason="POSIX only: limits of descriptors")

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit"),
]

LIMIT_S = 45.0
CONNECTIONS = 1_100
CHECKOUT = {
    "feature": "X",
    "version": "0",
    "count": 1,
    "holder": {"user": "ann", "host": "pc7"},
    "nonce": "n",
}


@pytest.fixture(autouse=True)
def _many_descriptors() -> Iterator[None]:
    """Let the test itself open more connections than the node may."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    if before[1] < 2 * CONNECTIONS:
        pytest.skip(f"a process may only open {before[1]} files here")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(before[0], 2 * CONNECTIONS), before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def ask(
    node: FakeNode,
    method: str,
    path: str,
    body: object = None,
    headers: dict[str, str] | None = None,
) -> tuple[int, dict[str, object], str | None]:
    """Send a request on a new connection; return status, body and Retry-After."""
    connection = http.client.HTTPConnection(node.host, node.port, timeout=LIMIT_S)
    content = None if body is None else json.dumps(body)
    connection.request(method, path, content, headers or {})
    with connection.getresponse() as reply:
        found = reply.status, json.loads(reply.read()), reply.getheader("Retry-After")
    connection.close()
    return found


def limit(node: FakeNode, descriptors: int) -> None:
    """Set the limit of a running node."""
    assert node.pid is not None
    _, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (descriptors, hard))


@pytest.mark.parametrize("descriptors", [1024, 256])
def test_idle_connections_make_room_for_a_newcomer(descriptors: int) -> None:
    """The longest unused connection is closed, and the log says nothing of it."""
    with FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad, ExitStack() as stack:
        master = triad.wait_until_serving(LIMIT_S)
        limit(master, descriptors)
        address = master.host, master.port
        idle = [
            stack.enter_context(socket.create_connection(address, LIMIT_S))
            for _ in range(CONNECTIONS)
        ]
        path = "/v1/checkouts/00000000-0000-4000-8000-000000000001"
        assert ask(master, "PUT", path, CHECKOUT)[0] == 201
        assert idle[0].recv(1) == b""
        idle[-1].sendall(b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n")
        assert idle[-1].recv(12) == b"HTTP/1.1 200"
        assert master.is_master
        assert len(triad.journal.named("serving")) == 1
        assert master.last_words == ""


@pytest.mark.parametrize(
    "tls, sent",
    [(True, b""), (False, b"POST /v1/peer/vote HTTP/1.1\r\nhost: localhost\r\n\r\n")],
    ids=["no handshake", "no peer"],
)
def test_connections_of_strangers_make_room_too(*, tls: bool, sent: bytes) -> None:
    """Those that begin no TLS handshake, and those that only claim to come from another node."""
    with FakeTriad(features={"X": 5}, tls=tls, heartbeat_s=2.0) as triad, ExitStack() as stack:
        master = triad.wait_until_serving(LIMIT_S)
        limit(master, 256)
        for _ in range(300):
            sock = stack.enter_context(
                socket.create_connection((master.host, master.port), LIMIT_S)
            )
            if sent:
                sock.sendall(sent)
                assert sock.recv(12) == b"HTTP/1.1 403"
        with Client(triad.servername, tls=triad.ca_file if tls else False) as client:
            client.checkout("X").checkin()
        assert master.last_words == ""


def test_a_node_whose_connections_are_all_in_use_refuses_newcomers() -> None:
    """They get 503 with Retry-After. Other nodes can connect, and parked requests are answered."""
    waiting = b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\nprefer: wait=%d\r\n\r\n" % MAX_LONG_POLL_S
    with FakeTriad(features={"X": 5}) as triad, ExitStack() as stack:
        triad.wait_until_serving(LIMIT_S)
        triad.primary.kill()
        triad.tertiary.kill()
        node = triad.secondary
        wait_until(lambda: not ask(node, "GET", "/v1/status")[1]["quorum"], "the quorum is lost")
        parked = list[socket.socket]()
        limit(node, 128)
        status, body, retry_after = ask(node, "GET", "/v1/status")
        while status == 200 and len(parked) < 128:
            parked.append(
                stack.enter_context(socket.create_connection((node.host, node.port), LIMIT_S))
            )
            parked[-1].sendall(waiting)
            status, body, retry_after = ask(node, "GET", "/v1/status")
        assert status == 503
        assert body["role"] == "secondary"
        assert body["code"] == -106
        assert retry_after == "1"
        limit(node, 1024)
        triad.primary.restart()
        triad.wait_until_serving(LIMIT_S)
        # The last one may have been refused.
        assert {each.recv(12) for each in parked[:-1]} <= {b"HTTP/1.1 200", b"HTTP/1.1 421"}
        assert node.last_words == ""
