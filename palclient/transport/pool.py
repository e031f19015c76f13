"""The connection pool of a client."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from weakref import WeakSet

from palclient.transport.system import (
    NodeKey,
    close_socket,
    get_unpatched,
    new_lock,
    socket_creation,
)

# The highest number of threads on one client in the benchmarks.
IDLE_PER_NODE = 32
# Some cloud networks silently drop connections that were idle for 240 s.
IDLE_LIMIT_S = 200.0

TYPE_CHECKING = False
if TYPE_CHECKING:
    from palclient.transport.tls import TlsStream

KEEP_ALIVE = [
    (getattr(socket, name), seconds)
    for name, seconds in (("TCP_KEEPIDLE", 60), ("TCP_KEEPINTVL", 15))
    if hasattr(socket, name)
]
"""Probes of idle connections, in seconds: firewalls drop connections without traffic."""


class PooledConnection:
    """A socket to a node, with the pool's bookkeeping."""

    __slots__ = ("__weakref__", "fd", "generation", "idle_since", "key", "reused", "sock", "tls")

    def __init__(self, key: NodeKey, family: int, generation: int) -> None:
        self.sock: socket.socket = get_unpatched("socket")(family, socket.SOCK_STREAM)
        self.fd = self.sock.fileno()
        self.key = key
        self.generation = generation
        self.reused = False
        self.idle_since = 0.0
        self.tls: TlsStream | None = None
        self.sock.setblocking(False)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # Python may know options that the system does not, as in Wine 8.
        with suppress(OSError):
            for option, value in KEEP_ALIVE:
                self.sock.setsockopt(socket.IPPROTO_TCP, option, value)

    def is_quiet(self) -> bool:
        """Return whether the connection is open and no unexpected bytes arrived while idle."""
        try:
            self.sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False


def take_expired(stack: list[PooledConnection], now: float) -> Sequence[PooledConnection]:
    """Remove and return the connections that were idle for too long."""
    if not stack or now - stack[0].idle_since < IDLE_LIMIT_S:
        return ()
    old = [each for each in stack if now - each.idle_since >= IDLE_LIMIT_S]
    # The stack is sorted: the longest idle come first.
    del stack[: len(old)]
    return old


class ConnectionPool:
    """All connections of a client, with a stack of idle ones for each node.

    The connection that was used last is reused first, so that the surplus expires. Whenever a
    connection is put back, the expired ones of all nodes are closed, also of nodes that get no more
    requests.
    """

    def __init__(self) -> None:
        self._lock = new_lock()
        self._generation = 0
        self._max_idle = IDLE_PER_NODE
        self._idle: dict[NodeKey, list[PooledConnection]] = {}
        # Stands for the last request that went out.
        self.last_sent = object()
        # Weak, so that a connection whose reference KeyboardInterrupt drops is closed.
        self._all: WeakSet[PooledConnection] = WeakSet()

    def open(self, key: NodeKey, family: int) -> PooledConnection:
        """Create a socket that is not connected yet."""
        with socket_creation:
            connection = PooledConnection(key, family, self._generation)
            self._all.add(connection)
        return connection

    def take(self, key: NodeKey, now: float) -> PooledConnection | None:
        """Return the idle connection that was used last, or None if none is usable."""
        while True:
            with self._lock:
                stack = self._idle.get(key)
                if not stack:
                    return None
                connection = stack.pop()
            if now - connection.idle_since < IDLE_LIMIT_S and connection.is_quiet():
                connection.reused = True
                return connection
            self.close(connection)

    def keep(self, connection: PooledConnection, now: float) -> None:
        """Put back a connection whose response was complete."""
        connection.idle_since = now
        with self._lock:
            surplus = [old for stack in self._idle.values() for old in take_expired(stack, now)]
            stack = self._idle.setdefault(connection.key, [])
            if connection.generation == self._generation and len(stack) < self._max_idle:
                stack.append(connection)
            else:
                surplus.append(connection)
        for each in surplus:
            self.close(each)

    def close(self, connection: PooledConnection) -> None:
        """Close a connection.

        ``shutdown`` notifies the peer at once, even while a forked child has a copy of the socket.
        """
        with suppress(OSError):
            connection.sock.shutdown(socket.SHUT_RDWR)
        close_socket(connection.sock)
        # Unregister last: a child that is forked just now must find the socket to close it.
        self._all.discard(connection)

    def close_idle_to(self, connection: PooledConnection) -> None:
        """Close all idle connections to a node after one of them timed out.

        A firewall that lost its table, or a changed address, has silenced them all. Tried one after
        the other they would use up the time of a lease.
        """
        with self._lock:
            silent = self._idle.pop(connection.key, [])
        for each in silent:
            self.close(each)

    def drop_idle(self) -> None:
        """Close the idle connections, and reuse none of those in use now."""
        with self._lock:
            self._generation += 1
            idle = [connection for stack in self._idle.values() for connection in stack]
            self._idle.clear()
        for connection in idle:
            self.close(connection)

    def end(self) -> None:
        """Close the idle connections, and keep none from now on."""
        self._max_idle = 0
        self.drop_idle()

    def __del__(self) -> None:
        """Close the idle connections of a client that was not closed."""
        # KeyboardInterrupt in __init__ may leave the attribute unset.
        for stack in getattr(self, "_idle", {}).values():
            for connection in stack:
                close_socket(connection.sock)

    def forget(self) -> None:
        """In a forked child: close the descriptors; the parent's connections stay open."""
        # The old lock may be held by a thread that exists only in the parent.
        self._lock = new_lock()
        inherited, self._all, self._idle = list(self._all), WeakSet(), {}
        self._generation += 1
        for connection in inherited:
            close_socket(connection.sock)
