"""Accept connections, and decide which of them stay open.

Desktops renew in a circle, so the least recently used connection is always the next one needed.
Therefore those that have a place keep it, and a connection beyond the limit is closed after its
answer: only the excess pays for new handshakes.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
import time
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from email.utils import formatdate

from uvicorn import Config
from uvicorn.server import ServerState

from palserver.config.message_context import name_keys
from palserver.node.node import Node
from palserver.state_dir.admin_channel import Execute
from palserver.web import connections, handshakes
from palserver.web.accept_queue import Lobby
from palserver.web.app import new_app
from palserver.web.connections import Connection
from palserver.web.reconnect_estimate import Crowd
from palserver.web.scheduler import Scheduler

WINDOWS_SOCKETS = 100_000
"""Our choice: Windows has no limit on descriptors."""

OTHER_FILES = 512
"""Descriptors that are left for files, and for the connections to etcd."""

GUESTS = 2_000
"""Descriptors that are left for connections beyond the limit, and for TLS handshakes."""

SILENT_S = 1.0
"""When descriptors run out, a new connection that has been silent this long makes room."""

ACCEPTED_AT_ONCE = 0 if sys.platform == "win32" else 32
"""After the first. On Windows all must come from `ResetTolerantProactor`."""

PAUSE_S = 0.01
CLOSING_S = 1.0

log = logging.getLogger("palserver")


def raise_descriptor_limit() -> int:
    """Let this process open as many files as it may. Returns how many can be sockets of clients."""
    sockets = WINDOWS_SOCKETS
    if sys.platform != "win32":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # macOS reports no hard limit, and refuses more than 10,240.
        for wanted in (max(soft, 10_240), hard):
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
        if soft != resource.RLIM_INFINITY:
            sockets = soft - min(OTHER_FILES, soft // 3)
    return sockets


class WebServer:
    """The listening sockets of a node, and its connections: ``sockets_limit`` at most.

    Attributes:
        limit: How many connections stay open between requests.
    """

    def __init__(self, node: Node, sockets_limit: int, execute: Execute) -> None:
        self.node, self._sockets_limit = node, sockets_limit
        self.limit = sockets_limit - min(GUESTS, sockets_limit // 4)
        wanted = node.settings.max_connections or self.limit
        if wanted > self.limit:
            log.warning(
                "%s is %d, but the limit on open files allows %d. Raise that limit:"
                " ulimit -n, or LimitNOFILE= for systemd.",
                name_keys("--max-connections", node.settings),
                wanted,
                self.limit,
            )
        self.limit = min(self.limit, wanted)
        # Those with a place, the least recently used first; and all others, the oldest first.
        self._kept: OrderedDict[Connection, float] = OrderedDict()
        self._guests: OrderedDict[Connection, float] = OrderedDict()
        self._opening: dict[Connection, asyncio.Task[None]] = {}
        self._accepting: list[asyncio.Task[None]] = []
        self._is_full = False
        self._crowd = Crowd()
        self._lobby = Lobby(self._admit)
        self._admitted: dict[Connection, str] = {}
        self.scheduler = Scheduler(node.is_store_late, node.storing_s)
        self.state = ServerState()
        self.config = Config(
            new_app(node, self.scheduler, execute),
            interface="asgi3",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=bool(node.settings.trusted_proxy),
            forwarded_allow_ips=list(node.settings.trusted_proxy),
        )
        self.config.load()

    async def serve(self, sockets: Sequence[socket.socket]) -> None:
        """Accept connections until `close`, and end those that are overdue until cancelled."""
        self._accepting = [asyncio.create_task(self._accept(each)) for each in sockets]
        while True:
            self.state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
            now = time.monotonic()
            # After the sleep, so that what arrived while the process was frozen has been read.
            await asyncio.sleep(1)
            for each in [each for each in (*self._kept, *self._guests) if each.closes_at < now]:
                self._drop(each)
            self._lobby.sweep()
            self.scheduler.shares.forget_idle(time.perf_counter())
            await self._follow_crowd()

    async def _follow_crowd(self) -> None:
        """Tell the node how long its desktops would need to connect again."""
        node = self.node
        desktops = node.master.count_held() if node.master else 0
        if len(self._kept) < self.limit:
            # One program may hold many leases. Beyond the limit, connections do not tell how many.
            desktops = min(desktops, len(self._kept))
        handshakes_s = await self._crowd.handshakes_s(desktops, node.files.tls)
        failover_s = node.store.view().failover_s
        node.growing_ttl.follow(handshakes_s, ttl_s=node.config.ttl_s, failover_s=failover_s)

    def add(self, sock: socket.socket) -> None:
        """Accept connections on a further socket, once `serve` runs."""
        self._accepting.append(asyncio.create_task(self._accept(sock)))

    async def close(self) -> None:
        """Stop accepting, let the last replies leave, and close all connections."""
        for task in self._accepting:
            task.cancel()
        self._lobby.close()
        if self.state.tasks:
            await asyncio.wait(self.state.tasks, timeout=CLOSING_S)
        for connection in (*self._kept, *self._guests):
            self._drop(connection)
        await asyncio.gather(*self._accepting, *self._opening.values(), return_exceptions=True)
        await asyncio.sleep(0)

    # --- for connections --------------------------------------------------------------------------

    def keeps(self, connection: Connection) -> bool:
        """Note a request. Returns whether its connection stays open after the answer."""
        now = time.monotonic()
        if connection in self._kept:
            self._kept.move_to_end(connection)
        elif len(self._kept) < self.limit or self._drop_unused(now):
            self._guests.pop(connection, None)
        else:
            if not self._is_full:
                self._is_full = True
                log.warning(
                    "%d connections are open, which is the limit (%s). Further"
                    " clients are served, but need a new connection for each request.",
                    self.limit,
                    name_keys("--max-connections", self.node.settings),
                )
            return False
        self._kept[connection] = now
        return True

    def forget(self, connection: Connection) -> None:
        """Note that a connection has ended."""
        self._kept.pop(connection, None)
        self._guests.pop(connection, None)

    def _drop_unused(self, now: float) -> bool:
        """Close a connection that no lease can depend on, if there is one."""
        oldest, used_at = next(iter(self._kept.items()))
        ttl_s = max(self.node.config.ttl_s, self.node.growing_ttl.grown_s)
        is_unused = used_at < now - ttl_s and not oldest.is_waiting
        if is_unused:
            self._drop(oldest)
        return is_unused

    def _drop(self, connection: Connection) -> None:
        self.forget(connection)
        if connection.client:
            connection.transport.abort()
        elif connection in self._opening:
            self._opening[connection].cancel()

    # --- new connections --------------------------------------------------------------------------

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        listener.setblocking(False)
        with listener:
            while True:
                await self._make_room()
                try:
                    self._add(*await loop.sock_accept(listener))
                    self._add_waiting(listener)
                except OSError:
                    # The client has left, or the system lacks descriptors or memory.
                    await asyncio.sleep(PAUSE_S)
                # asyncio's own loops accept without a pause as long as clients wait.
                await asyncio.sleep(0)

    def _add_waiting(self, listener: socket.socket) -> None:
        """Empty the system's queue, where a client would wait behind all those of a loop."""
        with suppress(BlockingIOError):
            for _ in range(min(self._free_sockets, ACCEPTED_AT_ONCE)):
                self._add(*listener.accept())

    @property
    def _free_sockets(self) -> int:
        return self._sockets_limit - len(self._kept) - len(self._guests) - len(self._lobby)

    def _add(self, sock: socket.socket, peer: tuple[str, int]) -> None:
        if self.node.files.tls:
            self._lobby.enter(sock, peer[0])
        else:
            self._begin_opening(sock, peer[0])

    def _admit(self, sock: socket.socket, address: str) -> None:
        connection = self._begin_opening(sock, address)
        self._admitted[connection] = address
        self._opening[connection].add_done_callback(lambda _: self._free_place(connection))

    def _free_place(self, connection: Connection) -> None:
        if connection in self._admitted:
            self._lobby.leave(self._admitted.pop(connection))

    def _begin_opening(self, sock: socket.socket, address: str) -> Connection:
        sock.setblocking(False)
        connection = Connection(self, address)
        self._guests[connection] = time.monotonic()
        self._opening[connection] = asyncio.create_task(self._open(connection, sock))
        return connection

    async def _make_room(self) -> None:
        """Wait until there is a descriptor. Meanwhile new clients wait in the system's queue."""
        while self._free_sockets <= 0:
            silent = next((each for each in self._guests if not each.is_waiting), None)
            if silent and self._guests[silent] < time.monotonic() - SILENT_S:
                self._drop(silent)
                await asyncio.sleep(0)
            else:
                await asyncio.sleep(PAUSE_S)

    async def _open(self, connection: Connection, sock: socket.socket) -> None:
        """Give a socket to its connection; with TLS, when the handshake has its turn."""
        try:
            has_tls = self.node.files.tls and await self._await_handshake(connection, sock)
            connection.is_waiting = False
            # Not only after the handshake, which a silent client never completes.
            self._free_place(connection)
            tls = self.node.files.tls if has_tls else None
            if tls:
                tls.sslobject_class = handshakes.TimedTls
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=tls,
                ssl_handshake_timeout=connections.REQUEST_S if tls else None,
            )
            if connection.tls:
                handshakes.charge(self.scheduler, connection.address, connection.tls)
        except OSError:
            pass  # the client has left, or does not speak TLS
        finally:
            del self._opening[connection]
            if not connection.client:
                self.forget(connection)

    async def _await_handshake(self, connection: Connection, sock: socket.socket) -> bool:
        """Wait for the turn of a handshake. Returns False for a client that may go without."""
        try:
            if self.node.settings.allow_plain:
                # Until its first byte, it is a silent connection that `_make_room` may close.
                connection.is_waiting = False
                if not await handshakes.begins_with_tls(sock, connections.REQUEST_S):
                    return False
                connection.is_waiting = True
            await handshakes.await_turn(self.scheduler, connection.address, sock)
        except BaseException:
            sock.close()
            raise
        self._guests[connection] = time.monotonic()
        return True
