"""Accepting connections in bursts, and when the process is out of file descriptors."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from itertools import pairwise

import pytest

from fakeserver.http.listener import MAX_ACCEPTS_PER_ITERATION, ConnectionListener
from fakeserver.http.ports import bind_socket
from tests.support.systems import needs_posix

TIMEOUT_S = 10.0


class DescriptorStarvedSocket:
    """A listening socket in a process whose only available descriptor is the listener's spare."""

    def __init__(self) -> None:
        self.socket = bind_socket("127.0.0.1", 0)
        self.listener: ConnectionListener | None = None
        self.failed_accepts = 0

    def __getattr__(self, name: str) -> object:
        return getattr(self.socket, name)

    def accept(self) -> tuple[socket.socket, object]:
        """Fail with EMFILE unless the listener has released its spare file descriptor."""
        assert self.listener is not None
        if self.listener._spare_fd is not None:
            self.failed_accepts += 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return self.socket.accept()


@pytest.mark.parametrize("has_idle_connections", [False, True])
@needs_posix("a limit of descriptors")
def test_emfile_evicts_idle_connections_then_sends_overload_response(
    has_idle_connections: bool,  # noqa: FBT001 - a test parameter
) -> None:
    """``accept`` keeps failing until the listener releases its spare file descriptor.

    The listener must not spin: each failure closes an idle connection or rejects the client.
    """

    async def connect_while_out_of_file_descriptors() -> None:
        """Check that idle connections are evicted before the client is rejected as "busy"."""
        sock = DescriptorStarvedSocket()
        evictions = list[int]()

        def close_idle_connection() -> bool:
            if has_idle_connections and len(evictions) < 3:
                evictions.append(1)
                return True
            return False

        listener = ConnectionListener(
            sock,  # type: ignore[arg-type]
            protocol_factory=lambda _is_refused: asyncio.Protocol(),
            close_idle_connection=close_idle_connection,
            overload_response=lambda: b"busy",
        )
        sock.listener = listener
        await listener.open()

        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*sock.socket.getsockname())
            assert await reader.read() == b"busy"
            writer.close()

        assert len(evictions) == (3 if has_idle_connections else 0)
        # One failed accept per eviction, and one that leads to the rejection.
        assert sock.failed_accepts == (4 if has_idle_connections else 1)
        assert listener._spare_fd is not None
        listener.close()

    asyncio.run(connect_while_out_of_file_descriptors())


def test_accepts_per_loop_iteration_are_limited() -> None:
    """A burst of connections must not delay heartbeats."""

    async def connect_in_burst_and_check_batch_sizes() -> None:
        accepted = list[int]()
        sock = bind_socket("127.0.0.1", 0)

        def make_protocol(_is_refused: bool) -> asyncio.Protocol:  # noqa: FBT001 - a callback
            accepted.append(1)
            return asyncio.Protocol()

        listener = ConnectionListener(
            sock,
            protocol_factory=make_protocol,
            close_idle_connection=lambda: True,
            overload_response=bytes,
        )
        await listener.open()

        clients = [socket.create_connection(sock.getsockname()) for _ in range(100)]
        running_totals = list[int]()
        async with asyncio.timeout(TIMEOUT_S):
            while len(accepted) < len(clients):
                running_totals.append(len(accepted))
                await asyncio.sleep(0)

        batch_sizes = [later - earlier for earlier, later in pairwise(running_totals)]
        assert 0 < max(batch_sizes) <= MAX_ACCEPTS_PER_ITERATION
        listener.close()
        for client in clients:
            client.close()

    asyncio.run(connect_in_burst_and_check_batch_sizes())


def test_accepted_socket_has_tcp_keepalive() -> None:
    """Otherwise a node would keep connections to vanished clients forever."""
    with bind_socket("127.0.0.1", 0) as listener:
        listener.listen()
        with socket.create_connection(listener.getsockname()), listener.accept()[0] as accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
