"""Buffered writes to client connections."""

import asyncio
import socket

import pytest

from palserver.web.connections import BufferedTransport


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
