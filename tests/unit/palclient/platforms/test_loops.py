"""The event loop of servers."""

import asyncio
import socket
import struct

from palclient.platforms.loops import new_server_loop
from tests.support.stubs.faulty_servers import LINGER_FORMAT


def test_server_keeps_accepting_after_connection_resets(caplog):
    """A port scanner or a health check resets connections before they are accepted."""

    class GreetingProtocol(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"hello")
            transport.close()

    async def read_greeting_after_resets():
        """Start a server, reset 20 connections to it, and return what the next one receives."""
        # asyncio sets TCP_NODELAY only if a socket's protocol is explicit, and this one's is not.
        # On macOS, that call fails after a reset, and asyncio leaks the transport.
        listener = socket.create_server(("127.0.0.1", 0))
        async with await asyncio.get_running_loop().create_server(
            GreetingProtocol, sock=listener
        ) as server:
            address = server.sockets[0].getsockname()
            for _ in range(20):
                with socket.create_connection(address) as sock:
                    # With a linger time of zero, closing the socket sends a TCP reset.
                    sock.setsockopt(
                        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
                    )
            reader, writer = await asyncio.open_connection(*address)
            greeting = await reader.read()
            writer.close()
            await writer.wait_closed()
            return greeting

    with asyncio.Runner(loop_factory=new_server_loop) as runner:
        assert runner.run(read_greeting_after_resets()) == b"hello"
    assert not caplog.records


def test_short_sleep_advances_loop_clock():
    """The Windows clock ticks every 16 ms, and plain asyncio would skip a shorter sleep."""
    with asyncio.Runner(loop_factory=new_server_loop) as runner:
        for _ in range(5):
            before = runner.get_loop().time()
            runner.run(asyncio.sleep(0.002))
            assert runner.get_loop().time() > before
