"""An accept loop that limits its work per iteration and survives file descriptor exhaustion.

asyncio's server accepts the whole backlog at once. When descriptors run out, it logs an error for
each pending connection and stops accepting for a second.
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
SPARE_DESCRIPTORS = 64  # Reserved for files and peers. Reduced if the limit is very low.
ACCEPT_RETRY_DELAY_S = 0.1  # Applies when no descriptor is left even to reject a connection.

OUT_OF_DESCRIPTORS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


def raise_descriptor_limit() -> None:
    """Let this process open as many files and connections as the system permits."""
    if sys.platform != "win32":
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(ValueError, OSError):  # macOS rejects an unlimited value.
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class ConnectionListener:
    """Accepts connections on a bound socket, which it owns.

    Args:
        protocol_factory: Creates a connection's protocol. It receives True to serve only peers.
        close_idle_connection: Closes one idle connection, and returns whether it found one.
        overload_response: Returns the bytes to send to a client that cannot be accepted.
        tls: Returns the current TLS context, or None.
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
        """Take ownership of ``sock``. No connections are accepted until `open`."""
        self._socket = sock
        self._protocol_factory = protocol_factory
        self._close_idle_connection = close_idle_connection
        self._overload_response = overload_response
        self._get_tls_context = tls
        self._loop = asyncio.get_running_loop()
        self._accept_task: asyncio.Task[None] | None = None  # Only used on Windows.
        # An ordered set of the connections that are still being set up, oldest first.
        self._handshakes: dict[asyncio.Task[None], None] = {}
        self._spare_fd: int | None = None  # Released to send an error when descriptors run out.

    async def open(self) -> None:
        """Start accepting connections, and set aside a file descriptor for overload errors."""
        _raise_mmap_threshold()  # Makes asyncio's read buffers cheaper to allocate.
        self._socket.setblocking(False)
        self._socket.listen(BACKLOG)
        try:
            self._loop.add_reader(self._socket.fileno(), self._accept)
        except NotImplementedError:  # Windows, where descriptors do not run out
            self._accept_task = self._loop.create_task(self._accept_until_closed())
        else:
            self._spare_fd = os.open(os.devnull, os.O_RDONLY)

    def pause(self) -> None:
        """Stop accepting. New connections wait in the backlog until the port is closed."""
        if self._accept_task is not None:
            self._accept_task.cancel()
        with suppress(NotImplementedError):
            self._loop.remove_reader(self._socket.fileno())

    def close(self) -> None:
        """Close the port. Accepted connections stay open."""
        self.pause()
        self._socket.close()
        self._release_spare_fd()

    def _release_spare_fd(self) -> None:
        if self._spare_fd is not None:
            os.close(self._spare_fd)
            self._spare_fd = None

    def _accept(self) -> None:
        """Accept a limited batch of connections, shedding load when descriptors run low."""
        for _ in range(MAX_ACCEPTS_PER_ITERATION):
            try:
                connection, _ = self._socket.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                if error.errno not in OUT_OF_DESCRIPTORS:
                    raise
                # A closed connection only frees its descriptor in the next loop iteration.
                if not self._free_descriptor():
                    self._reject_connection()
                return
            # Keep the last descriptors for cluster peers, so that clients cannot break the quorum.
            peers_only = _is_near_fd_limit(connection) and not self._free_descriptor()
            self._start_connection(connection, peers_only=peers_only)

    async def _accept_until_closed(self) -> None:
        # asyncio's server has a fixed TLS context, but faults can replace ours at any time.
        while True:
            connection, _ = await self._loop.sock_accept(self._socket)
            self._start_connection(connection, peers_only=False)

    def _start_connection(self, connection: socket.socket, *, peers_only: bool) -> None:
        task = self._loop.create_task(self._connect(connection, peers_only=peers_only))
        self._handshakes[task] = None
        task.add_done_callback(lambda done: self._handshakes.pop(done, None))

    def _free_descriptor(self) -> bool:
        """Try to close an idle connection, or the oldest TLS handshake if many are pending."""
        if self._close_idle_connection():
            return True
        if (
            self._get_tls_context() is None
            or len(self._handshakes) <= 2 * MAX_ACCEPTS_PER_ITERATION
        ):
            return False
        oldest = next(iter(self._handshakes))
        del self._handshakes[oldest]
        return oldest.cancel()

    async def _connect(self, connection: socket.socket, *, peers_only: bool) -> None:
        connection.setblocking(False)
        try:
            # On macOS, this fails after a reset. If asyncio tried first, it would leak a transport.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(
                lambda: self._protocol_factory(peers_only), connection, ssl=self._get_tls_context()
            )
        except OSError:  # The client has disconnected.
            connection.close()

    def _reject_connection(self) -> None:
        """Use the spare file descriptor to accept one connection and send an overload error."""
        self._release_spare_fd()
        with suppress(OSError):
            connection, _ = self._socket.accept()
            with connection:
                connection.setblocking(False)
                connection.send(self._overload_response())
                connection.shutdown(socket.SHUT_WR)
                # Closing with unread data sends a reset, which could discard the response.
                connection.recv(65536)
        try:
            self._spare_fd = os.open(os.devnull, os.O_RDONLY)
        except OSError:
            self.pause()
            self._loop.call_later(ACCEPT_RETRY_DELAY_S, self._resume)

    def _resume(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.add_reader(self._socket.fileno(), self._accept)


def _is_near_fd_limit(connection: socket.socket) -> bool:
    """Whether few descriptors are left, given that a new socket gets the lowest free number."""
    if sys.platform != "win32":
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if limit != resource.RLIM_INFINITY:
            return connection.fileno() >= limit - min(SPARE_DESCRIPTORS, limit // 4)
    return False


@cache
def _raise_mmap_threshold() -> None:
    """Make glibc reuse the memory of asyncio's read buffers. Needed once per process.

    The buffers are 256 KiB, and glibc uses mmap for blocks over 128 KiB until a larger one has been
    freed. That costs three system calls plus page faults per read, or 10% of a node's CPU time.
    """
    bytes(1024 * 1024)
