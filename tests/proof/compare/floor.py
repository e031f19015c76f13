"""The least that a durable operation costs on this machine: two flushes and one message.

A leader passes a record to one follower. Both append it to a file and flush that, side by side.
The leader answers when the follower has. Nothing is parsed or decided.
"""

from __future__ import annotations

import multiprocessing
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

RECORD = b"r" * 300
TIMEOUT_S = 30.0


@contextmanager
def replicated_log(folder: Path) -> Iterator[Callable[[], bytes]]:
    """Start the two processes; yield a function that blocks until both have flushed a record."""
    with ExitStack() as stack:
        client, leader, to_follower, follower = [
            stack.enter_context(end) for _ in range(2) for end in _connected_pair()
        ]
        for arguments in (
            (folder / "leader", leader, to_follower),
            (folder / "follower", follower),
        ):
            process = multiprocessing.get_context("spawn").Process(target=_serve, args=arguments)
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        client.settimeout(TIMEOUT_S)

        def write() -> bytes:
            client.sendall(RECORD)
            return client.recv(1)

        yield write


def _connected_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return socket.create_connection(listener.getsockname()), listener.accept()[0]


def _serve(path: Path, caller: socket.socket, follower: socket.socket | None = None) -> None:
    with open(path, "ab", buffering=0) as log:
        while record := caller.recv(len(RECORD)):
            log.write(record)
            if follower:
                follower.sendall(record)
            os.fsync(log.fileno())
            caller.sendall(follower.recv(1) if follower else b".")
