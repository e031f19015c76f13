"""Connection-level faults: delayed or truncated responses, and blocked ports."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress

from fakeserver.faults.behavior import Delay, Delivery, Ending, PortState
from fakeserver.http.ports import bind_socket
from fakeserver.http.server import PEER_PATH, HttpConnection, HttpServer


class FaultyTransport:
    """Sends responses subject to the active faults.

    ``plan_delivery(data, to_peer=...)`` returns how to send a response, or None to drop it.
    """

    def __init__(self, plan_delivery: Callable[..., Delivery | None]) -> None:
        self._plan_delivery = plan_delivery
        self._pending: set[DelayedResponseWriter] = set()

    def send(self, connection: HttpConnection, data: bytes) -> None:
        """Send the response to the connection's current request."""
        request = connection.request
        to_peer = request is not None and request.path.startswith(PEER_PATH)
        delivery = self._plan_delivery(data, to_peer=to_peer)
        if delivery is not None:
            DelayedResponseWriter(connection, delivery, self._pending).start()

    def flush(self) -> None:
        """Send all delayed responses immediately."""
        for writer in tuple(self._pending):
            writer.flush()


class DelayedResponseWriter:
    """Writes one response, late or byte by byte. It is in ``pending`` while it waits."""

    def __init__(
        self, connection: HttpConnection, delivery: Delivery, pending: set[DelayedResponseWriter]
    ) -> None:
        self._connection = connection
        self._delivery = delivery
        self._pending = pending
        self._sent_bytes = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start sending the response after its delay."""
        self._send_after(sample_delay_s(self._delivery.delay))

    def flush(self) -> None:
        """Send the remaining bytes now, then keep, close or reset the connection."""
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

    async def set_state(self, state: PortState) -> None:
        """Make the port accept, refuse or ignore new connections, to simulate a network fault.

        Raises NotImplementedError for UNANSWERED on platforms other than Linux.
        """
        if state is self._state:
            return
        if state is PortState.UNANSWERED and sys.platform != "linux":
            raise NotImplementedError(
                "drop_syn is only supported on Linux, which drops new connections when the backlog"
                " is full. Use the timeout or down fault instead."
            )
        self.close()
        self._state = state
        if state is PortState.OPEN:
            await self._server.open(bind_socket(*self._server.address))
        elif state is PortState.UNANSWERED:
            await self._fill_backlog()
        else:
            for connection in tuple(self._server.connections):
                reset_connection(connection.transport)

    def close(self) -> None:
        """Refuse new connections."""
        self._server.close_port()
        for sock in self._backlog_sockets:
            sock.close()
        self._backlog_sockets.clear()

    async def _fill_backlog(self) -> None:
        """Fill a one-connection listen backlog, so that the kernel drops further SYN packets."""
        listener = bind_socket(*self._server.address)
        listener.listen(0)
        filler = socket.socket(listener.family, socket.SOCK_STREAM)
        self._backlog_sockets += [listener, filler]
        filler.setblocking(False)
        # The backlog is full only when this connection is established.
        await asyncio.get_running_loop().sock_connect(filler, self._server.address)


def sample_delay_s(delay: Delay | None) -> float:
    """Return a delay in seconds, including random jitter."""
    return 0.0 if delay is None else delay.minimum_s + random.uniform(0, delay.jitter_s)


def reset_connection(transport: asyncio.Transport) -> None:
    """Close a connection with RST."""
    sock = transport.get_extra_info("socket")
    if sock is not None:
        with suppress(OSError):  # macOS raises EINVAL if the client has already reset it.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
