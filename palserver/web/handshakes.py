"""Detect and schedule TLS handshakes, and measure their cost."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import sys
from contextlib import suppress
from time import perf_counter

from palserver.web.fair_queue import Priority
from palserver.web.scheduler import RequestScheduler

CONNECTION_COST_FACTOR = 2
"""Setting up and tearing down a connection costs about as much again as its handshake."""

HANDSHAKE_RECORD = b"\x16"
"""The first byte that a TLS client sends (RFC 8446, 5.1). Plain HTTP starts with a letter."""

MAX_QUEUE_WAIT_S = 3.5
"""After a longer wait, the client may time out between the handshake and the response."""

CLIENT_TIMEOUT_S = 5.5
"""Every palclient release abandons its attempt within this time."""

MIN_POLL_INTERVAL_S = 0.001
MAX_POLL_INTERVAL_S = 0.25


class TimedSSLObject(ssl.SSLObject):
    """Measures the time spent computing the handshake, which varies widely with the key type."""

    handshake_s = 0.0

    def do_handshake(self) -> None:
        """See `ssl.SSLObject`."""
        started_at = perf_counter()
        try:
            super().do_handshake()
        finally:
            self.handshake_s += perf_counter() - started_at


async def detect_tls(sock: socket.socket, timeout_s: float) -> bool:
    """Peek at the first byte to tell TLS from plain HTTP. Raises OSError, including on timeout.

    This polls because the Windows event loop cannot wait for data without consuming it.
    """
    interval_s = MIN_POLL_INTERVAL_S
    async with asyncio.timeout(timeout_s):
        while True:
            with suppress(BlockingIOError):
                return sock.recv(1, socket.MSG_PEEK) == HANDSHAKE_RECORD
            await asyncio.sleep(interval_s)
            interval_s = min(2 * interval_s, MAX_POLL_INTERVAL_S)


async def wait_for_admission(
    scheduler: RequestScheduler, address: str, sock: socket.socket
) -> None:
    """Wait until a TLS handshake may start. Raises ConnectionError if it should be dropped.

    After a failover, thousands of clients queue here. Handshakes for those that have timed out, or
    are about to, would delay the rest until they time out too, and none would be served.
    """
    started_at = perf_counter()

    def is_stale() -> bool:
        is_late = perf_counter() - started_at > MAX_QUEUE_WAIT_S
        return is_late or (sys.platform == "linux" and may_have_disconnected(sock))

    if await scheduler.wait_for_handshake(address, is_stale):
        return
    if may_have_disconnected(sock):
        raise ConnectionAbortedError  # If the client is still there, it will retry.
    # The client is probably about to time out, so wait and see whether it does. Those with a longer
    # timeout, such as browsers, queue again: starting them all together would block the event loop.
    await asyncio.sleep(started_at + CLIENT_TIMEOUT_S - perf_counter())
    if not await scheduler.wait_for_handshake(address, lambda: may_have_disconnected(sock)):
        raise ConnectionAbortedError


def may_have_disconnected(sock: socket.socket) -> bool:
    """Return whether the client may have closed an unread socket. Always True outside Linux."""
    if sys.platform == "linux":
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        return bool(poll.poll(0))
    else:  # noqa: RET505 - for mypy
        return True


def record_cost(scheduler: RequestScheduler, address: str, tls: TimedSSLObject) -> None:
    """Record the cost of a completed handshake, which determines how many fit into a slice."""
    bucket = scheduler.fair_queue.get_bucket(Priority.HANDSHAKE, address)
    bucket.record_cost(CONNECTION_COST_FACTOR * tls.handshake_s)
