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

from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.node.node import ServerNode
from palserver.state_dir.admin_channel import CommandHandler
from palserver.web import connections, handshakes
from palserver.web.accept_queue import AcceptQueue
from palserver.web.app import create_app
from palserver.web.connections import ClientConnection
from palserver.web.reconnect_estimate import ReconnectEstimator
from palserver.web.scheduler import RequestScheduler

DEFAULT_MAX_SOCKETS = 100_000
"""Our choice: Windows has no limit on descriptors."""

RESERVED_DESCRIPTORS = 512
"""Descriptors that are left for files, and for the connections to etcd."""

TRANSIENT_DESCRIPTORS = 2_000
"""Descriptors that are left for connections beyond the limit, and for TLS handshakes."""

EVICT_SILENT_AFTER_S = 1.0
"""When descriptors run out, a new connection that has been silent this long makes room."""

ACCEPT_BATCH_SIZE = 0 if sys.platform == "win32" else 32
"""After the first. On Windows all must come from `ResetTolerantProactor`."""

RETRY_INTERVAL_S = 0.01
SHUTDOWN_TIMEOUT_S = 1.0

log = logging.getLogger("palserver")


def raise_descriptor_limit() -> int:
    """Let this process open as many files as it may. Returns how many can be sockets of clients."""
    sockets = DEFAULT_MAX_SOCKETS
    if sys.platform != "win32":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # macOS reports no hard limit, and refuses more than 10,240.
        for wanted in (max(soft, 10_240), hard):
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
        if soft != resource.RLIM_INFINITY:
            sockets = soft - min(RESERVED_DESCRIPTORS, soft // 3)
    return sockets


class WebServer:
    """The listening sockets of a node, and its connections: ``sockets_limit`` at most.

    Attributes:
        limit: How many connections stay open between requests.
    """

    def __init__(self, node: ServerNode, max_sockets: int, execute: CommandHandler) -> None:
        self.node, self._max_sockets = node, max_sockets
        self.max_keepalive = max_sockets - min(TRANSIENT_DESCRIPTORS, max_sockets // 4)
        wanted = node.settings.max_connections or self.max_keepalive
        if wanted > self.max_keepalive:
            log.warning(
                "%s is %d, but the limit on open files allows %d. Raise that limit:"
                " ulimit -n, or LimitNOFILE= for systemd.",
                replace_flags_with_ini_keys("--max-connections", node.settings),
                wanted,
                self.max_keepalive,
            )
        self.max_keepalive = min(self.max_keepalive, wanted)
        # Those with a place, the least recently used first; and all others, the oldest first.
        self._keepalive: OrderedDict[ClientConnection, float] = OrderedDict()
        self._transient: OrderedDict[ClientConnection, float] = OrderedDict()
        self._open_tasks: dict[ClientConnection, asyncio.Task[None]] = {}
        self._accept_tasks: list[asyncio.Task[None]] = []
        self._has_warned_full = False
        self._reconnect_estimator = ReconnectEstimator()
        self._accept_queue = AcceptQueue(self._admit)
        self._handshake_slots: dict[ClientConnection, str] = {}
        self.scheduler = RequestScheduler(node.is_store_lagging, node.store_cpu_cost_s)
        self.state = ServerState()
        self.config = Config(
            create_app(node, self.scheduler, execute),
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
        self._accept_tasks = [asyncio.create_task(self._accept_loop(each)) for each in sockets]
        while True:
            self.state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
            now = time.monotonic()
            # After the sleep, so that what arrived while the process was frozen has been read.
            await asyncio.sleep(1)
            for each in [
                each for each in (*self._keepalive, *self._transient) if each.deadline < now
            ]:
                self._abort(each)
            self._accept_queue.sweep()
            self.scheduler.fair_queue.prune_idle_buckets(time.perf_counter())
            await self._update_adaptive_ttl()

    async def _update_adaptive_ttl(self) -> None:
        """Tell the node how long its desktops would need to connect again."""
        node = self.node
        desktops = node.master.count_checkouts() if node.master else 0
        if len(self._keepalive) < self.max_keepalive:
            # One program may hold many leases. Beyond the limit, connections do not tell how many.
            desktops = min(desktops, len(self._keepalive))
        handshakes_s = await self._reconnect_estimator.estimate_s(desktops, node.files.tls)
        failover_s = node.store.view().failover_s
        node.adaptive_ttl.update(handshakes_s, ttl_s=node.config.ttl_s, failover_s=failover_s)

    def add_listener(self, sock: socket.socket) -> None:
        """Accept connections on a further socket, once `serve` runs."""
        self._accept_tasks.append(asyncio.create_task(self._accept_loop(sock)))

    async def close(self) -> None:
        """Stop accepting, let the last replies leave, and close all connections."""
        for task in self._accept_tasks:
            task.cancel()
        self._accept_queue.close()
        if self.state.tasks:
            await asyncio.wait(self.state.tasks, timeout=SHUTDOWN_TIMEOUT_S)
        for connection in (*self._keepalive, *self._transient):
            self._abort(connection)
        await asyncio.gather(
            *self._accept_tasks, *self._open_tasks.values(), return_exceptions=True
        )
        await asyncio.sleep(0)

    # --- for connections --------------------------------------------------------------------------

    def try_keep_alive(self, connection: ClientConnection) -> bool:
        """Note a request. Returns whether its connection stays open after the answer."""
        now = time.monotonic()
        if connection in self._keepalive:
            self._keepalive.move_to_end(connection)
        elif len(self._keepalive) < self.max_keepalive or self._evict_idle_connection(now):
            self._transient.pop(connection, None)
        else:
            if not self._has_warned_full:
                self._has_warned_full = True
                log.warning(
                    "%d connections are open, which is the limit (%s). Further"
                    " clients are served, but need a new connection for each request.",
                    self.max_keepalive,
                    replace_flags_with_ini_keys("--max-connections", self.node.settings),
                )
            return False
        self._keepalive[connection] = now
        return True

    def remove_connection(self, connection: ClientConnection) -> None:
        """Note that a connection has ended."""
        self._keepalive.pop(connection, None)
        self._transient.pop(connection, None)

    def _evict_idle_connection(self, now: float) -> bool:
        """Close a connection that no lease can depend on, if there is one."""
        oldest, used_at = next(iter(self._keepalive.items()))
        ttl_s = max(self.node.config.ttl_s, self.node.adaptive_ttl.extended_ttl_s)
        is_unused = used_at < now - ttl_s and not oldest.is_waiting_for_server
        if is_unused:
            self._abort(oldest)
        return is_unused

    def _abort(self, connection: ClientConnection) -> None:
        self.remove_connection(connection)
        if connection.client:
            connection.transport.abort()
        elif connection in self._open_tasks:
            self._open_tasks[connection].cancel()

    # --- new connections --------------------------------------------------------------------------

    async def _accept_loop(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        listener.setblocking(False)
        with listener:
            while True:
                await self._wait_for_free_descriptor()
                try:
                    self._on_accept(*await loop.sock_accept(listener))
                    self._drain_backlog(listener)
                except OSError:
                    # The client has left, or the system lacks descriptors or memory.
                    await asyncio.sleep(RETRY_INTERVAL_S)
                # asyncio's own loops accept without a pause as long as clients wait.
                await asyncio.sleep(0)

    def _drain_backlog(self, listener: socket.socket) -> None:
        """Empty the system's queue, where a client would wait behind all those of a loop."""
        with suppress(BlockingIOError):
            for _ in range(min(self._free_sockets, ACCEPT_BATCH_SIZE)):
                self._on_accept(*listener.accept())

    @property
    def _free_sockets(self) -> int:
        return (
            self._max_sockets
            - len(self._keepalive)
            - len(self._transient)
            - len(self._accept_queue)
        )

    def _on_accept(self, sock: socket.socket, peer: tuple[str, int]) -> None:
        if self.node.files.tls:
            self._accept_queue.add(sock, peer[0])
        else:
            self._start_connection(sock, peer[0])

    def _admit(self, sock: socket.socket, address: str) -> None:
        connection = self._start_connection(sock, address)
        self._handshake_slots[connection] = address
        self._open_tasks[connection].add_done_callback(
            lambda _: self._release_handshake_slot(connection)
        )

    def _release_handshake_slot(self, connection: ClientConnection) -> None:
        if connection in self._handshake_slots:
            self._accept_queue.release_slot(self._handshake_slots.pop(connection))

    def _start_connection(self, sock: socket.socket, address: str) -> ClientConnection:
        sock.setblocking(False)
        connection = ClientConnection(self, address)
        self._transient[connection] = time.monotonic()
        self._open_tasks[connection] = asyncio.create_task(self._open(connection, sock))
        return connection

    async def _wait_for_free_descriptor(self) -> None:
        """Wait until there is a descriptor. Meanwhile new clients wait in the system's queue."""
        while self._free_sockets <= 0:
            silent = next(
                (each for each in self._transient if not each.is_waiting_for_server), None
            )
            if silent and self._transient[silent] < time.monotonic() - EVICT_SILENT_AFTER_S:
                self._abort(silent)
                await asyncio.sleep(0)
            else:
                await asyncio.sleep(RETRY_INTERVAL_S)

    async def _open(self, connection: ClientConnection, sock: socket.socket) -> None:
        """Give a socket to its connection; with TLS, when the handshake has its turn."""
        try:
            has_tls = self.node.files.tls and await self._wait_to_start_tls(connection, sock)
            connection.is_waiting_for_server = False
            # Not only after the handshake, which a silent client never completes.
            self._release_handshake_slot(connection)
            tls = self.node.files.tls if has_tls else None
            if tls:
                tls.sslobject_class = handshakes.TimedSSLObject
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=tls,
                ssl_handshake_timeout=connections.REQUEST_TIMEOUT_S if tls else None,
            )
            if connection.tls:
                handshakes.record_cost(self.scheduler, connection.address, connection.tls)
        except OSError:
            pass  # the client has left, or does not speak TLS
        finally:
            del self._open_tasks[connection]
            if not connection.client:
                self.remove_connection(connection)

    async def _wait_to_start_tls(self, connection: ClientConnection, sock: socket.socket) -> bool:
        """Wait for the turn of a handshake. Returns False for a client that may go without."""
        try:
            if self.node.settings.allow_plain:
                # Until its first byte, it is a silent connection that `_make_room` may close.
                connection.is_waiting_for_server = False
                if not await handshakes.detect_tls(sock, connections.REQUEST_TIMEOUT_S):
                    return False
                connection.is_waiting_for_server = True
            await handshakes.wait_for_admission(self.scheduler, connection.address, sock)
        except BaseException:
            sock.close()
            raise
        self._transient[connection] = time.monotonic()
        return True
