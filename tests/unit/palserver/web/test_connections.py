"""HTTP parsing, limits, timeouts and buffered writes on client connections."""

import asyncio
import dis
import socket
from unittest.mock import Mock

import pytest

from palserver.model.problems import ApiResponse
from palserver.model.requests import Renew, Status
from palserver.web.connections import (
    IDLE_TIMEOUT_S,
    MAX_HEADER_BYTES,
    MAX_PIPELINED_REQUESTS,
    REQUEST_TIMEOUT_S,
    RESPONSE_TIMEOUT_S,
    BufferedTransport,
    ClientConnection,
)
from palserver.wire.codec import MAX_REQUEST_BYTES
from tests.support.simulated.web_server import (
    LEASE_ID,
    STATUS_REQUEST,
    encode_renewal,
    encode_request,
)


def test_connection_does_not_reuse_attribute_names_of_uvicorn():
    """A uvicorn release that adds one of our names would read our value as its own."""

    def list_attributes(protocol_class):
        instructions = dis.get_instructions(protocol_class.__init__)
        return {step.argval for step in instructions if step.opname == "STORE_ATTR"}

    own_attributes = list_attributes(ClientConnection)
    assert "timeout_at" in own_attributes
    assert not own_attributes & list_attributes(ClientConnection.__base__)


def test_response_is_discarded_if_connection_setup_was_cancelled():
    """uvloop has already closed the transport, and writing to it must not raise an error."""
    uvloop = pytest.importorskip("uvloop")
    transports = []

    class Protocol(asyncio.Protocol):
        def connection_made(self, transport):
            transports.append(BufferedTransport(transport))
            setup_task.cancel()

    async def accept_and_respond(server_socket):
        nonlocal setup_task
        loop = asyncio.get_running_loop()
        setup_task = loop.create_task(loop.connect_accepted_socket(Protocol, server_socket))
        await asyncio.wait([setup_task])
        transports[0].write(b"HTTP/1.1 200 OK\r\n\r\n")
        transports[0].close()

    setup_task = None
    server_socket, client_socket = socket.socketpair()
    with server_socket, client_socket:
        uvloop.run(accept_and_respond(server_socket))
        assert client_socket.recv(100) == b""


@pytest.mark.parametrize("is_closing, writes", [(False, [b"head body"]), (True, [])])
def test_response_is_sent_in_one_write_unless_connection_is_closing(is_closing, writes):
    written = []
    buffer = BufferedTransport(Mock(write=written.append, is_closing=lambda: is_closing))
    buffer.write(b"head ")
    buffer.write(b"body")
    buffer.flush()
    buffer.close()
    assert written == writes


def test_100_continue_is_sent_before_body_arrives(web):
    head, separator, body = encode_renewal(expect="100-continue").partition(b"\r\n\r\n")
    client = web.connect()
    assert client.request(head + separator).status == 100
    assert client.request(body).status == 200


@pytest.mark.parametrize(
    "data, status",
    [
        (encode_renewal(connection="close"), 200),
        (b"GET /v1/status HTTP/1.0\r\nconnection: keep-alive\r\n\r\n", 200),
        (b"This is not HTTP.\r\n\r\n", 400),
    ],
    ids=["close header", "HTTP 1.0", "malformed"],
)
def test_last_response_announces_that_connection_closes(web, data, status):
    client = web.connect()
    response = client.request(data)
    assert response.status == status
    assert response.headers["connection"] == "close"
    assert response.body["term"] == 1
    assert client.is_closed


@pytest.mark.parametrize("earlier_requests", [0, 1])
@pytest.mark.parametrize("size, status", [(MAX_HEADER_BYTES, 200), (MAX_HEADER_BYTES + 1, 400)])
def test_header_limit_applies_to_each_request(web, earlier_requests, size, status):
    client = web.connect()
    for _ in range(earlier_requests):
        client.request()
    data = b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\nx: ".ljust(size - 4, b"x") + b"\r\n\r\n"
    assert client.send(data[:100]).request(data[100:]).status == status


@pytest.mark.parametrize("padding", [0, MAX_HEADER_BYTES * 3 // 4])
def test_upgrade_offer_is_ignored(web, padding):
    client = web.connect()
    data = encode_renewal(connection="Upgrade", upgrade="h2c", x="x" * padding)
    assert client.request(data).status == 200
    assert client.request().status == 200
    assert [call.request for call in web.node.calls] == [Renew(ids=(LEASE_ID,)), Status()]


def test_connect_method_is_rejected(web):
    """The parser treats it as an upgrade, although there is no such header to remove."""
    assert web.connect().request(encode_request("CONNECT", "/v1/status")).status == 405


def test_pipelined_requests_are_served_in_order(web):
    client = web.connect().send(STATUS_REQUEST + encode_request("GET", "/none") + STATUS_REQUEST)
    assert [client.read_response().status for _ in range(3)] == [200, 404, 200]
    assert client.request().status == 200


@pytest.mark.parametrize("excess, is_closed", [(0, False), (1, True)])
def test_too_many_pipelined_requests_close_connection(web, excess, is_closed):
    web.node.is_stalled = True
    # The first request is in progress. The limit is checked after each MAX_HEADER_BYTES of input.
    requests = STATUS_REQUEST * (1 + MAX_PIPELINED_REQUESTS + excess)
    client = web.connect().send(requests.ljust(MAX_HEADER_BYTES + 1, b"\n"))
    assert client.is_closed == is_closed


@pytest.mark.parametrize(
    "data, responses, timeout_s",
    [
        pytest.param(b"", 0, REQUEST_TIMEOUT_S, id="silent"),
        pytest.param(encode_renewal()[:-1], 0, REQUEST_TIMEOUT_S, id="incomplete body"),
        pytest.param(STATUS_REQUEST + b"GET /", 1, REQUEST_TIMEOUT_S, id="incomplete next request"),
        pytest.param(STATUS_REQUEST, 0, RESPONSE_TIMEOUT_S, id="no response"),
        pytest.param(STATUS_REQUEST * 2, 1, RESPONSE_TIMEOUT_S, id="no second response"),
        pytest.param(STATUS_REQUEST, 1, IDLE_TIMEOUT_S, id="idle"),
    ],
)
def test_connection_timeout_depends_on_what_is_awaited(web, loop, data, responses, timeout_s):
    web.node.is_stalled = True
    client = web.connect().send(data)
    for _ in range(responses):
        web.node.respond()
        assert client.read_response().status == 200

    loop.now += timeout_s - 3
    loop.advance(2.5)
    assert not client.is_closed
    loop.advance(3)
    assert client.is_closed


def test_client_that_does_not_read_large_response_times_out(web, loop):
    web.node.response = ApiResponse(status=200, body={"text": "x" * 1_000_000})
    client = web.connect().send(STATUS_REQUEST)
    loop.advance(RESPONSE_TIMEOUT_S + 3)
    assert client.is_closed


def test_request_sent_while_process_was_suspended_does_not_time_out(web, loop):
    client = web.connect()
    loop.now += 2 * REQUEST_TIMEOUT_S
    loop.advance()
    assert client.request().status == 200


@pytest.mark.parametrize(
    "peer, trusted_proxy, address",
    [
        ("::ffff:192.0.2.7", (), "192.0.2.7"),
        ("::ffff:1:2:3", (), "::ffff:1:2:3"),
        ("192.0.2.7", ("192.0.2.8",), "192.0.2.7"),
        ("::ffff:192.0.2.8", ("192.0.2.8",), "198.51.100.1"),
    ],
)
def test_client_address_is_unmapped_peer_unless_proxy_is_trusted(
    start_web, peer, trusted_proxy, address
):
    web = start_web(trusted_proxy=trusted_proxy)
    web.connect(peer).send(encode_renewal(prefer="wait=5", x_forwarded_for="198.51.100.1"))
    assert web.node.long_polls[0].address == address


def test_only_first_license_request_of_connection_counts_as_contact(web):
    client = web.connect()
    for data, contacts in ((STATUS_REQUEST, 0), (encode_renewal(), 1), (encode_renewal(), 1)):
        client.send(data)
        assert web.node.record_contact.call_count == contacts
    assert web.node.record_arrival.call_count == 3


@pytest.mark.parametrize(
    "has_tls, uses_tls, is_tracked",
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_tls_server_tracks_plaintext_license_clients_until_they_disconnect(
    start_web, has_tls, uses_tls, is_tracked
):
    web = start_web(has_tls=has_tls, allow_plain=True)
    client = web.enqueue_client()
    if uses_tls:
        assert client.try_handshake()
    client.send(STATUS_REQUEST)
    assert not web.node.plaintext_clients.has_connections

    client.send(encode_renewal(prefer="wait=5"))
    assert web.node.plaintext_clients.has_connections == is_tracked
    assert web.node.long_polls[0].uses_tls == uses_tls

    client.close()
    assert not web.node.plaintext_clients.has_connections


def test_connection_stays_usable_after_oversized_body(web):
    """uvicorn stops reading while that much of a body is unread."""
    client = web.connect()
    assert (
        client.request(encode_request("POST", "/v1/renewals", "x" * MAX_REQUEST_BYTES)).status
        == 413
    )
    assert client.request().status == 200


def test_connection_writes_response_once_and_drops_finished_request(web):
    client = web.connect()
    (connection,) = web.server.state.connections
    connection.transport.write = Mock(wraps=connection.transport.write)
    assert client.request().status == 200
    assert connection.transport.write.call_count == 1
    assert connection.cycle is connection.scope is connection.headers is None
