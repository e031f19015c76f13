"""Accepting connections when the process has no descriptor left."""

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

LIMIT_S = 10.0


class Crowded:
    """A listening socket of a process in which only one more descriptor is free: the reserve."""

    def __init__(self) -> None:
        self.socket = bind_socket("127.0.0.1", 0)
        self.listener: ConnectionListener | None = None
        self.refused = 0

    def __getattr__(self, name: str) -> object:
        return getattr(self.socket, name)

    def accept(self) -> tuple[socket.socket, object]:
        """Accept a connection if the listener has closed its reserve."""
        assert self.listener is not None
        if self.listener._spare_fd is not None:
            self.refused += 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return self.socket.accept()


@pytest.mark.parametrize("has_room", [False, True])
@needs_posix("a limit of descriptors")
def test_without_a_descriptor_a_client_is_refused_or_waits_for_a_closed_connection(
    has_room: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    """No error is logged, and the node does not spin: each turn refuses or closes a connection."""

    async def main() -> None:
        crowded, closed = Crowded(), list[int]()

        def make_room() -> bool:
            if has_room and len(closed) < 3:
                closed.append(1)
                return True
            return False

        listener = ConnectionListener(
            crowded,  # type: ignore[arg-type]
            protocol_factory=lambda _is_refused: asyncio.Protocol(),
            close_idle_connection=make_room,
            overload_response=lambda: b"busy",
        )
        crowded.listener = listener
        await listener.open()
        async with asyncio.timeout(LIMIT_S):
            reader, writer = await asyncio.open_connection(*crowded.socket.getsockname())
            assert await reader.read() == b"busy"
            writer.close()
        assert (len(closed), crowded.refused) == ((3, 4) if has_room else (0, 1))
        assert listener._spare_fd is not None
        listener.close()

    asyncio.run(main())


def test_a_crowd_is_accepted_in_several_turns() -> None:
    """A heartbeat is not late because a thousand clients connect at once."""

    async def main() -> None:
        made = list[int]()
        sock = bind_socket("127.0.0.1", 0)

        def create(_is_refused: bool) -> asyncio.Protocol:  # noqa: FBT001 - a callback
            made.append(1)
            return asyncio.Protocol()

        listener = ConnectionListener(
            sock,
            protocol_factory=create,
            close_idle_connection=lambda: True,
            overload_response=bytes,
        )
        await listener.open()
        clients = [socket.create_connection(sock.getsockname()) for _ in range(100)]
        turns = list[int]()
        async with asyncio.timeout(LIMIT_S):
            while len(made) < len(clients):
                turns.append(len(made))
                await asyncio.sleep(0)
        steps = [later - earlier for earlier, later in pairwise(turns)]
        assert 0 < max(steps) <= MAX_ACCEPTS_PER_ITERATION
        listener.close()
        for client in clients:
            client.close()

    asyncio.run(main())


def test_an_idle_connection_is_probed() -> None:
    """Or a node keeps the connection of a client that is long gone."""
    with bind_socket("127.0.0.1", 0) as listener:
        listener.listen()
        with socket.create_connection(listener.getsockname()), listener.accept()[0] as accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
