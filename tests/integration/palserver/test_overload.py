"""Load shedding and connection limits of a real server."""

import json
import select
import socket
import ssl
import time
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPResponse
from itertools import islice

import pytest
import trustme

from benchmarks import load, sites
from palclient import Client, PalError
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, new_checkout_id
from tests.support.systems import needs_linux

pytestmark = pytest.mark.real

STATUS_REQUEST = b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n"
QUEUED_ID = new_checkout_id()


def send_request(connection, request=b""):
    """Send raw request bytes, and return the HTTP response and its parsed JSON body."""
    connection.sendall(request)
    response = HTTPResponse(connection)
    response.begin()
    return response, json.loads(response.read())


def start_overloaded(server, *flags):
    """Start a server that rejects all low-priority requests, and return a held checkout's ID.

    Before the overload begins, that seat is checked out and `QUEUED_ID` requests three more.
    """
    # Freeze the clock, so that the queue position does not expire between requests.
    server.start(*flags, clock_offset_s=0).exec_python(
        "clock.elapsed_s = lambda now=real_elapsed_s(): now"
    )
    checkout_id = server.checkout(feature="X").body["id"]
    # The request is queued (202), or granted (201) if the pool is large enough.
    assert server.checkout(QUEUED_ID, feature="X", count=3, queue=True).status in {201, 202}
    # Make the scheduler reject requests immediately, instead of admitting or queuing them.
    server.exec_python(
        "from palserver.web import fair_queue, scheduler; scheduler.REJECTION_DELAY_S = 0;"
        "fair_queue.MAX_WAIT_S = -1; fair_queue.FairQueue.try_admit = lambda *_: False"
    )
    return checkout_id


def test_overload_rejects_only_new_checkouts_and_reports(server):
    """Renewals (even of unknown IDs), status requests, queue polls and check-ins still work."""
    server.write_license(X="permanent 3")
    # Before the overload begins, one seat is checked out, and QUEUED_ID queues for three.
    checkout_id = start_overloaded(server)
    renew = partial(server.request, "POST", "/v1/renewals")

    rejections = [
        server.checkout(feature="X"),
        *(server.request("GET", path) for path in ("/v1/usage", "/metrics", "/console/login")),
    ]
    assert {(r.status, r.problem, r.headers["retry-after"]) for r in rejections} == {
        (503, "overloaded", "1")
    }

    assert renew({"ids": [new_checkout_id()]}).status == 200

    for _ in range(3):
        assert (
            "ttl_s" in renew({"ids": [new_checkout_id(), checkout_id]}).body["results"][checkout_id]
        )

    assert [server.request("GET", path).status for path in ("/v1/status", "/healthz")] == [200, 200]
    assert server.checkout(QUEUED_ID, feature="X", count=3, queue=True).status == 202
    assert server.checkin(checkout_id).status == 200
    # Only the checkout from before the overload was granted.
    assert server.log.count("OUT:") == 1


def test_overload_response_is_signed(server, tmp_path):
    """A client that verifies signatures would treat an unsigned rejection as no response."""
    credentials = sites.SiteCredentials(tmp_path, has_tls=False)
    credentials.write_license([server], server.vendor)
    start_overloaded(server, *credentials.flags)
    keys = [credentials.publisher.public.hex()]

    def client_reports_overload():
        with pytest.raises(PalError) as exc_info:
            client.checkout("X", timeout=0)
        return [probe.outcome for probe in exc_info.value.probes] == ["overloaded"]

    with Client(server.servername, publisher_keys=keys) as client:
        wait_until(client_reports_overload, "the refusal")


@pytest.mark.long
def test_usage_request_flood_is_rejected_while_checkouts_succeed(server):
    """The server has its default limits, and the flooding client ignores ``Retry-After``."""
    server.write_license(X="permanent 600")
    server.start(discard_log=True)

    # 500 holders make the usage report expensive.
    list(
        load.send_concurrently(
            server.port, [islice(load.checkout_requests(number), 50) for number in range(10)]
        )
    )
    rejections = 0
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    with ExitStack() as stack:
        flood_connections = [stack.enter_context(server.connect()) for _ in range(200)]
        while not rejections:
            assert time.monotonic() < deadline
            for connection in flood_connections:
                connection.sendall(load.USAGE_REQUEST * 3)
            assert server.checkin(server.checkout(feature="X").body["id"]).body["returned"]
            for connection in flood_connections:
                with connection.makefile("rb") as stream:
                    rejections += sum(_read_status_code(stream) == 503 for _ in range(3))


def _read_status_code(stream):
    """Consume one HTTP response from the stream, and return its status code."""
    head = b"".join(iter(stream.readline, b"\r\n"))
    stream.read(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
    return int(head.split()[1])


@pytest.mark.parametrize("has_tls", [False, True])
def test_only_clients_beyond_connection_limit_must_reconnect(server, tmp_path, has_tls):
    """Seven clients take turns. Closing the longest idle connection would make all reconnect."""
    authority = trustme.CA()
    ssl_context = ssl.create_default_context()
    cert_file = tmp_path / "tls.pem"
    authority.configure_trust(ssl_context)
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(cert_file)
    server.start("--max-connections", 5, *(["--tls-cert", cert_file] * has_tls))
    open_connections = {}
    connect_log = []
    with ExitStack() as stack:
        for client_number in [*range(7)] * 3:
            if client_number not in open_connections:
                connect_log.append(client_number)
                connection = load.connect(server.port, ssl_context if has_tls else None)
                open_connections[client_number] = stack.enter_context(connection)
            response, _ = send_request(open_connections[client_number], STATUS_REQUEST)
            assert response.status == 200
            if response.will_close:
                del open_connections[client_number]
    # Clients 0 to 4 keep their connections. Only 5 and 6 reconnect in the later rounds.
    assert connect_log == [*range(7), 5, 6, 5, 6]
    server.wait_for_log("--max-connections")


@pytest.mark.long(each_python=True)
def test_connection_idle_longer_than_ttl_is_evicted_for_new_one(server):
    server.start("--max-connections", 1, "--ttl", 0.5)
    with server.connect() as idle_connection:
        assert not send_request(idle_connection, STATUS_REQUEST)[0].will_close

        def new_connection_stays_open():
            with server.connect() as new_connection:
                return not send_request(new_connection, STATUS_REQUEST)[0].will_close

        wait_until(new_connection_stays_open, "a new connection stays open")
        with suppress(ConnectionError):
            assert idle_connection.recv(1) == b""


@pytest.mark.long(each_python=True)
def test_queued_tls_handshakes_complete_although_other_clients_disconnect(server, tmp_path):
    """More connections arrive together than the server starts handshakes for at a time."""
    credentials = sites.SiteCredentials(tmp_path, has_tls=True)
    credentials.write_license([server], server.vendor)
    server.start(*credentials.flags)
    with ExitStack() as stack:
        connections = [stack.enter_context(server.connect()) for _ in range(40)]
        for connection in connections[::2]:
            connection.shutdown(socket.SHUT_RDWR)
        for connection in connections[1::2]:
            tls_connection = stack.enter_context(
                credentials.client_tls.wrap_socket(connection, server_hostname=HOST)
            )
            assert send_request(tls_connection, STATUS_REQUEST)[0].status == 200


@needs_linux("all of 127.0.0.0/8")
def test_handshake_flood_from_one_address_does_not_block_other_clients(server, tmp_path):
    credentials = sites.SiteCredentials(tmp_path, has_tls=True)
    credentials.write_license([server], server.vendor)
    server.start(*credentials.flags, clock_offset_s=0)

    # Handshakes from 127.0.0.2 stay queued forever.
    server.exec_python(
        "import asyncio; from palserver.web.scheduler import RequestScheduler as S;"
        "wait = S.wait_for_handshake; S.wait_for_handshake = lambda s, address, is_stale:"
        " asyncio.Future() if address == '127.0.0.2' else wait(s, address, is_stale)"
    )
    with ExitStack() as stack:
        flood_connections = [
            stack.enter_context(load.connect(server.port, None, "127.0.0.2")) for _ in range(100)
        ]
        for connection in flood_connections:
            connection.sendall(b"not TLS: a handshake would close this connection\n")
        tls_connection = stack.enter_context(load.connect(server.port, credentials.client_tls))
        response, _ = send_request(tls_connection, STATUS_REQUEST)
        assert response.status == 200

        # The earlier connections are still waiting.
        assert not select.select(flood_connections, [], [], 0)[0]


def test_silent_connection_does_not_use_up_tls_handshake_capacity(server, tmp_path):
    """A connection gets a handshake slot only once it sends data.

    If idle connections were admitted in advance, their handshakes could all start together.
    """
    credentials = sites.SiteCredentials(tmp_path, has_tls=True)
    credentials.write_license([server], server.vendor)
    server.start(*credentials.flags, clock_offset_s=0)

    # Allow a single handshake in total, with no timeout that would free its slot.
    server.exec_python(
        "import asyncio; from palserver.web import accept_queue, connections, scheduler;"
        "accept_queue.HANDSHAKE_SLOTS = 1;"
        "accept_queue.CLIENT_TIMEOUT_S = connections.REQUEST_TIMEOUT_S = 3600;"
        "turns = iter([True]); scheduler.RequestScheduler.wait_for_handshake ="
        " lambda *_: asyncio.sleep(0, next(turns, False))"
    )
    # The first connection stays silent, so the second must get the only slot.
    with server.connect(), load.connect(server.port, credentials.client_tls) as connection:
        response, _ = send_request(connection, STATUS_REQUEST)
    assert response.status == 200


@pytest.mark.parametrize("value", ["0", "-5", "many", "1.5"])
def test_invalid_max_connections_prevents_start(server, value):
    assert "--max-connections: must be a positive integer" in server.start_expecting_error(
        f"--max-connections={value}"
    )
