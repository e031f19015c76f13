"""Accept connections, a few in each turn of the event loop, even when descriptors run out.

asyncio's own server accepts as many connections in one turn as may wait. When the process has no
free descriptor, it logs an error for each of them, and accepts nothing for a second.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache

from fakeserver.http.ports import BACKLOG

if sys.platform != "win32":
    import resource

MAX_ACCEPTS_PER_ITERATION = 32
SPARE_DESCRIPTORS = 64  # for files and for other nodes; fewer under a very low limit
ACCEPT_RETRY_DELAY_S = (
    0.1  # pause in accepting when there is no descriptor even to refuse a connection
)

OUT_OF_DESCRIPTORS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


def raise_descriptor_limit() -> None:
    """Let this process open as many files and connections as the system permits."""
    if sys.platform != "win32":
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(ValueError, OSError):  # macOS refuses "unlimited"
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class ConnectionListener:
    """Accepts connections on a bound socket, which it owns.

    ``create`` returns the protocol of a new connection; its argument is whether the connection must
    be refused. ``make_room`` closes a connection that nobody uses, and returns whether there was
    one. ``refusal`` returns what a client is sent that cannot be accepted at all. ``tls`` returns
    the context that encrypts a new connection, or None.
    """

    def __init__(
        self,
        sock: socket.socket,
        *,
        protocol_factory: Callable[[bool], asyncio.Protocol],
        close_idle_connection: Callable[[], bool],
        overload_response: Callable[[], bytes],
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
    ) -> None:
        self._socket = sock
        self._create = protocol_factory
        self._make_room = close_idle_connection
        self._refusal = overload_response
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._acceptor: asyncio.Task[None] | None = None
        # One for each connection that is not ready for requests yet, oldest first.
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._reserve: int | None = None

    async def open(self) -> None:
        """Start accepting."""
        _keep_read_buffers()
        self._socket.setblocking(False)
        self._socket.listen(BACKLOG)
        try:
            self._loop.add_reader(self._socket.fileno(), self._accept)
        except NotImplementedError:  # Windows, where descriptors do not run out
            self._acceptor = self._loop.create_task(self._accept_until_closed())
        else:
            self._reserve = os.open(os.devnull, os.O_RDONLY)

    def pause(self) -> None:
        """Accept nothing more. Connections wait until the port is closed."""
        if self._acceptor is not None:
            self._acceptor.cancel()
        with suppress(NotImplementedError):
            self._loop.remove_reader(self._socket.fileno())

    def close(self) -> None:
        """Close the port. Accepted connections stay open."""
        self.pause()
        self._socket.close()
        self._release_reserve()

    def _release_reserve(self) -> None:
        if self._reserve is not None:
            os.close(self._reserve)
            self._reserve = None

    def _accept(self) -> None:
        for _ in range(MAX_ACCEPTS_PER_ITERATION):
            try:
                connection, _ = self._socket.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in OUT_OF_DESCRIPTORS:
                    raise
                # The descriptor of a closed connection is free in the next turn.
                if not self._free_descriptor():
                    self._refuse_one()
                return
            is_refused = _is_scarce(connection) and not self._free_descriptor()
            self._start(connection, is_refused=is_refused)

    async def _accept_until_closed(self) -> None:
        # asyncio's own server would keep one TLS context, which faults replace at any time.
        while True:
            connection, _ = await self._loop.sock_accept(self._socket)
            self._start(connection, is_refused=False)

    def _start(self, connection: socket.socket, *, is_refused: bool) -> None:
        task = self._loop.create_task(self._connect(connection, is_refused=is_refused))
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))

    def _free_descriptor(self) -> bool:
        """Close an idle connection, or else the oldest of many TLS handshakes. False if neither."""
        if self._make_room():
            return True
        if self._tls() is None or len(self._tasks) <= 2 * MAX_ACCEPTS_PER_ITERATION:
            return False
        oldest = next(iter(self._tasks))
        del self._tasks[oldest]
        return oldest.cancel()

    async def _connect(self, connection: socket.socket, *, is_refused: bool) -> None:
        connection.setblocking(False)
        try:
            await self._loop.connect_accepted_socket(
                lambda: self._create(is_refused), connection, ssl=self._tls()
            )
        except OSError:  # the client has left
            connection.close()

    def _refuse_one(self) -> None:
        """Refuse one connection using the reserved descriptor."""
        self._release_reserve()
        with suppress(OSError):
            connection, _ = self._socket.accept()
            with connection:
                connection.setblocking(False)
                connection.send(self._refusal())
                connection.shutdown(socket.SHUT_WR)
                # Unread data would reset the connection, and the client might lose the reply.
                connection.recv(65536)
        try:
            self._reserve = os.open(os.devnull, os.O_RDONLY)
        except OSError:
            self.pause()
            self._loop.call_later(ACCEPT_RETRY_DELAY_S, self._resume)

    def _resume(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.add_reader(self._socket.fileno(), self._accept)


def _is_scarce(connection: socket.socket) -> bool:
    """Whether few descriptors are left. A new one has the lowest number that is free."""
    if sys.platform != "win32":
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if limit != resource.RLIM_INFINITY:
            return connection.fileno() >= limit - min(SPARE_DESCRIPTORS, limit // 4)
    return False


@cache
def _keep_read_buffers() -> None:
    """Make glibc reuse the memory of asyncio's read buffers, once for each process.

    asyncio reads into blocks of 256 KiB. glibc maps and unmaps every block above 128 KiB, until a
    larger block has been freed once. Otherwise each read takes three more system calls and page
    faults, a tenth of the CPU time of a node.
    """
    bytes(1024 * 1024)
