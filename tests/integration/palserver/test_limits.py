"""Limits on heads, connections and slow clients; and memory that does not grow."""

import os
import select
from contextlib import ExitStack
from itertools import islice

import pytest

from benchmarks import load
from tests.support.processes.children import wait_until

pytestmark = pytest.mark.real

STATUS = b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n"
LIMITS = "palserver.web.connections"


def is_closed(connection, sending=b""):
    """Whether the server has closed a connection; what it sent is dropped."""
    try:
        connection.sendall(sending)
        return bool(select.select([connection], [], [], 0.02)[0]) and not connection.recv(65536)
    except ConnectionError:
        return True


def test_slow_clients_are_closed_and_idle_ones_are_not(server):
    """Sending a byte now and then does not help."""
    server.start(clock_offset_s=0).exec_python(f"{LIMITS}.REQUEST_TIMEOUT_S = 0.5")
    with ExitStack() as stack:
        idle = stack.enter_context(server.connect())
        idle.sendall(STATUS)
        silent, head, body = (stack.enter_context(server.connect()) for _ in range(3))
        head.sendall(STATUS + b"GET / HTTP/1.1\r\nx: ")
        body.sendall(b"POST /v1/renewals HTTP/1.1\r\ncontent-length: 60000\r\n\r\n")
        assert server.checkout().status == 201
        wait_until(
            lambda: is_closed(head, b"x") & is_closed(body, b" ") & is_closed(silent), "ends"
        )
        assert not any(is_closed(idle) for _ in range(3))


def test_heads_bodies_and_pipelines_are_bounded(server):
    """An announced body is refused before it is sent."""
    server.start()
    assert server.checkout(headers={"X": "x" * 15_000}).status == 201
    assert server.checkout(headers={"X": "x" * 17_000}).problem == "bad-request"
    assert server.request("POST", "/v1/renewals", headers={"Content-Length": 10**10}).status == 413
    with server.connect() as connection:
        wait_until(lambda: is_closed(connection, STATUS * 1000), "the end")


@pytest.mark.skipif(os.name != "posix", reason="POSIX only: ulimit")
def test_idle_connections_make_room_for_a_new_client(server):
    """There are more of them than the server has descriptors."""
    server.start(command_prefix=["sh", "-c", 'ulimit -n 128; exec "$@"', "-"])
    with ExitStack() as stack:
        idle = []
        for _ in range(150):
            idle.append(stack.enter_context(server.connect()))
            idle[-1].sendall(STATUS)
            assert idle[-1].recv(12) == b"HTTP/1.1 200"
        assert server.checkout().status == 201
        wait_until(lambda: is_closed(idle[-1]), "the end of the excess")
        assert not is_closed(idle[0], STATUS)


@pytest.mark.slow
def test_memory_and_database_stay_flat(server):
    """After the tables of returned ids are full, more checkouts and connections add nothing."""
    server.write_license(X="permanent 100")
    server.start(clock_offset_s=0, discard_log=True)
    clients = [load.checkout_requests(number, with_checkins=True) for number in range(32)]
    counted, blocks, sizes = server.state_dir / "blocks", [], []
    for _ in range(3):
        for _ in load.send_concurrently(server.port, [islice(each, 800) for each in clients]):
            pass
        for _ in range(300):
            with server.connect() as connection:
                connection.sendall(STATUS)
                connection.recv(1)  # closing with unread data resets it
        server.run_command("report")
        server.exec_python(
            "import gc, pathlib; gc.collect();"
            f"pathlib.Path({str(counted)!r}).write_text(str(sys.getallocatedblocks()))"
        )
        blocks.append(int(counted.read_text()))
        sizes.append((server.state_dir / "seats.db").stat().st_size)
    assert blocks[2] - blocks[1] < 6_000, blocks  # less than one for two checkouts
    assert sizes[2] <= 1.1 * sizes[1]
