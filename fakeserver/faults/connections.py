"""Apply faults to connections: how replies are sent, and what happens to new connections."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
import sys
from collections.abc import Callable

from fakeserver.faults.behavior import Delay, Delivery, Ending, PortState
from fakeserver.http.ports import bind_socket
from fakeserver.http.server import PEER_PATH, HttpConnection, HttpServer


class FaultyTransport:
    """Sends replies as the active faults require.

    ``plan`` returns the delivery of a reply, given its bytes and ``to_peer``, or None if the reply
    is lost.
    """

    def __init__(self, plan: Callable[..., Delivery | None]) -> None:
        self._plan_delivery = plan
        self._pending: set[DelayedResponseWriter] = set()

    def send(self, connection: HttpConnection, data: bytes) -> None:
        """Send the reply to the connection's request."""
        request = connection.request
        to_peer = request is not None and request.path.startswith(PEER_PATH)
        delivery = self._plan_delivery(data, to_peer=to_peer)
        if delivery is not None:
            DelayedResponseWriter(connection, delivery, self._pending).start()

    def flush(self) -> None:
        """Send all pending replies at once."""
        for reply in tuple(self._pending):
            reply.flush()


class DelayedResponseWriter:
    """Sends one reply. It is in ``pending`` while it waits for a timer."""

    def __init__(
        self, connection: HttpConnection, delivery: Delivery, pending: set[DelayedResponseWriter]
    ) -> None:
        self._connection = connection
        self._delivery = delivery
        self._pending = pending
        self._sent_bytes = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Send the reply, after its delay."""
        self._send_after(sample_delay_s(self._delivery.delay))

    def flush(self) -> None:
        """Send the rest at once."""
        self._cancel()
        self._connection.transport.write(self._delivery.data[self._sent_bytes :])
        if self._delivery.ending is Ending.KEEP:
            self._connection.finish_response()
        elif self._delivery.ending is Ending.CLOSE:
            self._connection.transport.close()
        else:
            reset_connection(self._connection.transport)

    def _send_after(self, delay_s: float) -> None:
        if delay_s:
            self._pending.add(self)
            self._connection.on_disconnect = self._cancel
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._send_next)
        else:
            self._send_next()

    def _send_next(self) -> None:
        end = self._sent_bytes + 1
        if not self._delivery.interval_s or end >= len(self._delivery.data):
            self.flush()
            return
        self._connection.transport.write(self._delivery.data[self._sent_bytes : end])
        self._sent_bytes = end
        self._send_after(self._delivery.interval_s)

    def _cancel(self) -> None:
        self._pending.discard(self)
        if self._timer is not None:
            self._timer.cancel()


class FaultyPort:
    """Opens and closes the port of a running HTTP server."""

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._state = PortState.OPEN
        self._backlog_sockets: list[socket.socket] = []

    async def set_state(self, wanted: PortState) -> None:
        """Change the port. Raises NotImplementedError for UNANSWERED if this is not Linux."""
        if wanted is self._state:
            return
        if wanted is PortState.UNANSWERED and sys.platform != "linux":
            raise NotImplementedError(
                "drop_syn needs Linux, which ignores new connections while the backlog is full; "
                "use timeout or down."
            )
        self.close()
        self._state = wanted
        if wanted is PortState.OPEN:
            await self._server.open(bind_socket(*self._server.address))
        elif wanted is PortState.UNANSWERED:
            await self._fill_backlog()
        else:
            for connection in tuple(self._server.connections):
                reset_connection(connection.transport)

    def close(self) -> None:
        """Refuse new connections."""
        self._server.close_port()
        for each in self._backlog_sockets:
            each.close()
        self._backlog_sockets.clear()

    async def _fill_backlog(self) -> None:
        """Listen with a backlog of one connection, and fill it, so that the kernel drops others."""
        listener = bind_socket(*self._server.address)
        listener.listen(0)
        filler = socket.socket(listener.family, socket.SOCK_STREAM)
        self._backlog_sockets += [listener, filler]
        filler.setblocking(False)
        # The backlog is full only when this connection is established.
        await asyncio.get_running_loop().sock_connect(filler, self._server.address)


def sample_delay_s(delay: Delay | None) -> float:
    """Return a delay in seconds, with its random part."""
    return 0.0 if delay is None else delay.minimum_s + random.uniform(0, delay.jitter_s)


def reset_connection(transport: asyncio.Transport) -> None:
    """Close a connection with RST."""
    sock = transport.get_extra_info("socket")
    if sock is not None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
