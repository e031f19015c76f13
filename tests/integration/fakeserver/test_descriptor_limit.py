"""A node that runs out of file descriptors keeps serving, without flooding its stderr."""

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
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    wait_until,
)

resource = pytest.importorskip("resource", reason="POSIX only: limits of descriptors")

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit"),
]

WAIT_TIMEOUT_S = 45.0
CONNECTION_COUNT = 1_100
CHECKOUT_BODY = {
    "feature": "X",
    "version": "0",
    "count": 1,
    "holder": {"user": "ann", "host": "pc7"},
    "nonce": "n",
}


@pytest.fixture(autouse=True)
def _raise_descriptor_limit() -> Iterator[None]:
    """Let the test itself open more connections than the node may."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 2 * CONNECTION_COUNT:
        pytest.skip(f"a process may only open {hard} files here")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * CONNECTION_COUNT), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def send_request(
    node: FakeNode,
    method: str,
    path: str,
    body: object = None,
    headers: dict[str, str] | None = None,
) -> tuple[int, dict[str, object], str | None]:
    """Send a request on a new connection; return status, body and Retry-After."""
    connection = http.client.HTTPConnection(node.host, node.port, timeout=WAIT_TIMEOUT_S)
    content = None if body is None else json.dumps(body)
    connection.request(method, path, content, headers or {})
    with connection.getresponse() as response:
        result = response.status, json.loads(response.read()), response.getheader("Retry-After")
    connection.close()
    return result


def limit_descriptors(node: FakeNode, max_descriptors: int) -> None:
    """Set the soft limit on open files of a running node."""
    assert node.pid is not None
    _, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (max_descriptors, hard))


@pytest.mark.parametrize("max_descriptors", [1024, 256])
def test_oldest_idle_connection_is_closed_at_descriptor_limit(max_descriptors: int) -> None:
    with FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad, ExitStack() as stack:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        limit_descriptors(master, max_descriptors)
        address = master.host, master.port
        idle_sockets = [
            stack.enter_context(socket.create_connection(address, WAIT_TIMEOUT_S))
            for _ in range(CONNECTION_COUNT)
        ]
        path = "/v1/checkouts/00000000-0000-4000-8000-000000000001"

        assert send_request(master, "PUT", path, CHECKOUT_BODY)[0] == 201
        assert idle_sockets[0].recv(1) == b""

        idle_sockets[-1].sendall(b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n")
        assert idle_sockets[-1].recv(12) == b"HTTP/1.1 200"
        # There was no new election, and no error output.
        assert master.is_master
        assert len(triad.journal.named("serving")) == 1
        assert master.last_words == ""


@pytest.mark.parametrize(
    "tls, payload",
    [(True, b""), (False, b"POST /v1/peer/vote HTTP/1.1\r\nhost: localhost\r\n\r\n")],
    ids=["no handshake", "no peer"],
)
def test_unauthenticated_connections_cannot_exhaust_descriptors(
    *, tls: bool, payload: bytes
) -> None:
    """The connections either never start their TLS handshake, or falsely claim to be a peer."""
    with FakeTriad(features={"X": 5}, tls=tls, heartbeat_s=2.0) as triad, ExitStack() as stack:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        limit_descriptors(master, 256)
        for _ in range(300):
            sock = stack.enter_context(
                socket.create_connection((master.host, master.port), WAIT_TIMEOUT_S)
            )
            if payload:
                sock.sendall(payload)
                assert sock.recv(12) == b"HTTP/1.1 403"
        with Client(triad.servername, tls=triad.ca_file if tls else False) as client:
            client.checkout("X").checkin()

        assert master.last_words == ""  # No error output.


@pytest.mark.long(each_python=True)
def test_node_responds_503_when_long_polls_use_all_descriptors() -> None:
    long_poll_request = (
        b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\nprefer: wait=%d\r\n\r\n" % MAX_LONG_POLL_S
    )
    with FakeTriad(features={"X": 5}, heartbeat_s=FAST_HEARTBEAT_S) as triad, ExitStack() as stack:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.primary.kill()
        triad.tertiary.kill()
        node = triad.secondary
        wait_until(
            lambda: not send_request(node, "GET", "/v1/status")[1]["quorum"], "the quorum is lost"
        )

        # Without a quorum, long polls stay open. Add them until the node is overloaded.
        long_polls = list[socket.socket]()
        limit_descriptors(node, 128)
        status, body, retry_after = send_request(node, "GET", "/v1/status")
        while status == 200 and len(long_polls) < 128:
            long_polls.append(
                stack.enter_context(
                    socket.create_connection((node.host, node.port), WAIT_TIMEOUT_S)
                )
            )
            long_polls[-1].sendall(long_poll_request)
            status, body, retry_after = send_request(node, "GET", "/v1/status")

        assert status == 503
        assert body["role"] == "secondary"
        assert body["code"] == -106  # Overloaded.
        assert retry_after == "1"

        # Once there is a master again, the long polls get their responses.
        limit_descriptors(node, 1024)
        triad.primary.restart()
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        # 421 means "not the master". The last long poll may have been refused.
        assert {sock.recv(12) for sock in long_polls[:-1]} <= {b"HTTP/1.1 200", b"HTTP/1.1 421"}
        assert node.last_words == ""  # No error output.
