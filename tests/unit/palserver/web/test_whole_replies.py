"""A reply for a connection that the server has dropped while it was being opened."""

import asyncio
import socket

import pytest

from palserver.web.connections import BufferedTransport


def test_a_reply_is_dropped_if_the_opening_of_its_connection_was_cancelled():
    uvloop = pytest.importorskip("uvloop")
    made = []

    class Protocol(asyncio.Protocol):
        def connection_made(self, transport):
            made.append(BufferedTransport(transport))
            opening.cancel()

    async def open_and_reply(own):
        nonlocal opening
        loop = asyncio.get_running_loop()
        opening = loop.create_task(loop.connect_accepted_socket(Protocol, own))
        await asyncio.wait([opening])
        made[0].write(b"HTTP/1.1 200 OK\r\n\r\n")
        made[0].close()

    opening, (own, other) = None, socket.socketpair()
    with own, other:
        uvloop.run(open_and_reply(own))
        assert other.recv(100) == b""
