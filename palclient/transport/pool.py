"""A client's connection pool."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from palclient.platforms.locks import get_socket_owner, new_native_lock
from palclient.transport.sockets import NodeKey

if TYPE_CHECKING:  # Importing it loads httpx, which is deferred until the first request.
    from palclient.transport.connection import PooledConnection

# Enough for this many threads to share a client and each find an open connection.
MAX_IDLE_PER_NODE = 32
# Some cloud networks silently drop connections that were idle for 240 s.
MAX_IDLE_S = 200.0
# A connection that idles this long while another is in use is left over from a burst or failover.
SURPLUS_IDLE_TIMEOUT_S = 2.0


def pop_expired(stack: list[PooledConnection], now: float) -> Sequence[PooledConnection]:
    """Remove and return the connections that have been idle too long to be needed."""
    if not stack or now - stack[0].idle_since < SURPLUS_IDLE_TIMEOUT_S:
        return ()
    expired = [
        connection for connection in stack if now - connection.idle_since >= SURPLUS_IDLE_TIMEOUT_S
    ]
    # The stack is ordered by idle time, longest first.
    del stack[: len(expired)]
    return expired


class ConnectionPool:
    """All of a client's connections, with a stack of idle ones per server.

    The most recently used connection is reused first, so that surplus ones expire. Every release
    closes the expired connections to all servers, including those that no longer receive requests.
    A client that only renews therefore keeps a single connection.
    """

    def __init__(self) -> None:
        self._lock = new_native_lock()
        self._generation = 0  # Connections from an older generation are not reused.
        self._max_idle = MAX_IDLE_PER_NODE
        # Keyed by server and by the thread that owns the sockets (only relevant under gevent).
        self._idle: dict[tuple[NodeKey, int], list[PooledConnection]] = {}
        # Replaced at each request, so that callers can compare it to see whether one was sent.
        self.last_sent = object()
        self._all: set[PooledConnection] = set()

    def add(self, connection: PooledConnection) -> None:
        """Register a new connection."""
        connection.generation = self._generation
        self._all.add(connection)

    def acquire_idle(
        self, key: NodeKey, now: float, ip_address: str = ""
    ) -> PooledConnection | None:
        """Return the most recently used idle connection that is still usable, or None.

        With ``ip_address``, only connections to that address are considered.
        """
        while True:
            with self._lock:
                stack = self._idle.get((key, get_socket_owner()), [])
                matches = [idle for idle in stack if ip_address in ("", idle.ip_address)]
                if not matches:
                    return None
                connection = matches[-1]
                stack.remove(connection)
            if now - connection.idle_since < MAX_IDLE_S and connection.is_idle_and_open():
                connection.reused = True
                return connection
            self.close(connection)

    def release(self, connection: PooledConnection, now: float) -> None:
        """Return a connection to the pool after a complete response, and close expired ones."""
        connection.idle_since = now
        with self._lock:
            to_close = [
                expired for stack in self._idle.values() for expired in pop_expired(stack, now)
            ]
            stack = self._idle.setdefault((connection.key, get_socket_owner()), [])
            # A different generation means that the connection was invalidated while in use.
            if connection.generation == self._generation and len(stack) < self._max_idle:
                stack.append(connection)
            else:
                to_close.append(connection)
        for surplus in to_close:
            self.close(surplus)

    def close(self, connection: PooledConnection) -> None:
        """Close a connection that no other thread uses."""
        connection.abort()
        connection.release()
        # Unregister last, so that a child forked right now can still find and close the socket.
        self._all.discard(connection)

    def close_idle_to(self, key: NodeKey) -> None:
        """Close all idle connections to a server, typically after one of them timed out.

        If a firewall lost its state or an address changed, all of them are dead. Trying them one by
        one could take long enough for a lease to expire.
        """
        with self._lock:
            pool_keys = [pool_key for pool_key in self._idle if pool_key[0] == key]
            connections = [
                connection for pool_key in pool_keys for connection in self._idle.pop(pool_key)
            ]
        for connection in connections:
            self.close(connection)

    def discard(self, connection: PooledConnection) -> None:
        """Stop using a connection that reached the wrong service, and the idle ones to that host.

        If another request has acquired the connection in the meantime, it is closed when that
        request finishes.
        """
        connection.generation = -1
        self.close_idle_to(connection.key)

    def drop_idle(self) -> None:
        """Close the idle connections, and prevent reuse of those that are in use."""
        with self._lock:
            self._generation += 1
            idle = [connection for stack in self._idle.values() for connection in stack]
            self._idle.clear()
        for connection in idle:
            self.close(connection)

    def shutdown(self) -> None:
        """Close the idle connections, and stop pooling."""
        self._max_idle = 0
        self.drop_idle()

    def __del__(self) -> None:
        """Close the idle connections of a client that was not closed."""
        # KeyboardInterrupt in __init__ may leave the attribute unset.
        for stack in getattr(self, "_idle", {}).values():
            for connection in stack:
                connection.release()

    def after_fork(self) -> None:
        """Close the inherited descriptors in a forked child. The parent's connections stay open."""
        # The old lock may be held by a thread that exists only in the parent.
        self._lock = new_native_lock()
        inherited = list(self._all)
        self._all = set()
        self._idle = {}
        self._generation += 1
        for connection in inherited:
            connection.release()
