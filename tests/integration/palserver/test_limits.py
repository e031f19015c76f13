"""Limits on request sizes, connections, slow clients and memory."""

import os
import select
import socket
import sys
from contextlib import ExitStack
from itertools import islice

import pytest

from benchmarks import load
from tests.support.processes.children import wait_until
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real

STATUS_REQUEST = b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n"
CONNECTIONS_MODULE = "palserver.web.connections"


def is_closed(connection, data=b""):
    """Send ``data``, discard any response, and return whether the server closed the connection."""
    try:
        connection.sendall(data)
        return bool(select.select([connection], [], [], 0.02)[0]) and not connection.recv(65536)
    except ConnectionError:
        return True


@pytest.mark.long(each_python=True)
def test_request_timeout_closes_slow_connections_but_not_keep_alive_ones(server):
    """Incomplete requests time out, even if bytes trickle in. Idle keep-alive connections stay."""
    server.start(clock_offset_s=0).exec_python(f"{CONNECTIONS_MODULE}.REQUEST_TIMEOUT_S = 0.5")
    with ExitStack() as stack:
        keep_alive = stack.enter_context(server.connect())
        keep_alive.sendall(STATUS_REQUEST)
        silent, slow_headers, slow_body = (stack.enter_context(server.connect()) for _ in range(3))
        slow_headers.sendall(STATUS_REQUEST + b"GET / HTTP/1.1\r\nhost: localhost\r\nx: ")
        slow_body.sendall(
            b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\ncontent-length: 60000\r\n\r\n"
        )
        assert server.checkout().status == 201

        # Each poll trickles in one more byte. Unlike "and", "&" polls all three connections.
        wait_until(
            lambda: is_closed(slow_headers, b"x") & is_closed(slow_body, b" ") & is_closed(silent),
            "the slow connections are closed",
        )
        # Poll repeatedly, because the unread response comes before any end of file.
        assert not any(is_closed(keep_alive) for _ in range(3))


def test_oversized_headers_bodies_and_pipelines_are_rejected(server):
    server.start()
    assert server.checkout(headers={"X": "x" * 15_000}).status == 201
    assert server.checkout(headers={"X": "x" * 17_000}).problem == "bad-request"
    # Content-Length alone triggers the rejection; no body is sent.
    assert server.request("POST", "/v1/renewals", headers={"Content-Length": 10**10}).status == 413
    # Pipelining 1,000 requests at a time gets the connection closed.
    with server.connect() as connection:
        wait_until(lambda: is_closed(connection, STATUS_REQUEST * 1000), "the connection is closed")


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(os.name != "posix", reason="POSIX only: ulimit")
def test_checkout_succeeds_when_idle_connections_exceed_descriptor_limit(server):
    """The server closes the excess connections and keeps the oldest ones."""
    server.start(command_prefix=["sh", "-c", 'ulimit -n 128; exec "$@"', "-"])
    with ExitStack() as stack:
        idle_connections = []
        for _ in range(150):
            idle_connections.append(stack.enter_context(server.connect()))
            idle_connections[-1].sendall(STATUS_REQUEST)
            assert idle_connections[-1].recv(12) == b"HTTP/1.1 200"
        assert server.checkout().status == 201

        wait_until(lambda: is_closed(idle_connections[-1]), "the newest connection is closed")
        assert not is_closed(idle_connections[0], STATUS_REQUEST)


@pytest.mark.slow
def test_memory_and_database_size_stay_constant_under_load(server):
    """Detect leaks by measuring the server after each of three identical rounds of load.

    The first two fill its bounded tables of checked-in IDs, so the third must add almost nothing.
    """
    server.write_license(X="permanent 100")
    server.start(clock_offset_s=0, discard_log=True)
    clients = [load.checkout_requests(number, with_checkins=True) for number in range(32)]
    count_file = server.state_dir / "blocks"
    allocated_blocks = []
    database_sizes = []

    for _ in range(3):
        # Each client sends 800 requests, alternating between checkout and check-in.
        for _ in load.send_concurrently(
            server.port, [islice(requests, 800) for requests in clients]
        ):
            pass
        for _ in range(300):
            with server.connect() as connection:
                connection.sendall(STATUS_REQUEST)
                connection.recv(1)  # closing with unread data resets it

        # Flush the usage history, and count the memory blocks of the server process.
        server.run_command("report")
        server.exec_python(
            "import gc, pathlib; gc.collect();"
            f"pathlib.Path({str(count_file)!r}).write_text(str(sys.getallocatedblocks()))"
        )
        allocated_blocks.append(int(count_file.read_text()))
        database_sizes.append((server.state_dir / "seats.db").stat().st_size)

    # Less than one block per two checkouts.
    assert allocated_blocks[2] - allocated_blocks[1] < 6_000, allocated_blocks
    assert database_sizes[2] <= 1.1 * database_sizes[1]


@pytest.mark.skipif(sys.platform == "win32", reason="asyncio's own transports may form cycles")
def test_closed_connections_are_freed_without_garbage_collection(server):
    """A large server freezes its connections, so that the collector does not see them."""
    server.start(clock_offset_s=0)
    server.exec_python("import gc; gc.disable()")
    for _ in range(20):
        with socket.create_connection((HOST, server.port)) as abandoned:
            # Closed with some queued.
            abandoned.sendall(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n" * 4)
        server.status()
    count = "sum(type(item).__name__ == 'ClientConnection' for item in gc.get_objects())"

    def are_freed():
        server.exec_python(f"print('Freed:', {count} < 10, file=sys.stderr)")
        return "Freed: True" in server.log

    # A connection lives on until its running request ends.
    wait_until(are_freed, "the connections are freed")
