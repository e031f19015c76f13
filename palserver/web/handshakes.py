"""Recognize a TLS handshake, let it wait for its turn, and charge its address for it."""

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
"""Setting a connection up and ending it takes about as long as its handshake."""

HANDSHAKE_RECORD = b"\x16"
"""The first byte that a client of TLS sends (RFC 8446, 5.1). HTTP begins with a letter."""

MAX_QUEUE_WAIT_S = 3.5
"""A client that has waited longer may give up between its handshake and its answer."""

CLIENT_TIMEOUT_S = 5.5
"""palclient of all releases has ended its attempt by then."""

MIN_POLL_INTERVAL_S, MAX_POLL_INTERVAL_S = 0.001, 0.25


class TimedSSLObject(ssl.SSLObject):
    """Notes how long its handshake computes, which depends much on the kind of key."""

    handshake_s = 0.0

    def do_handshake(self) -> None:
        """See `ssl.SSLObject`."""
        began = perf_counter()
        try:
            super().do_handshake()
        finally:
            self.handshake_s += perf_counter() - began


async def detect_tls(sock: socket.socket, timeout_s: float) -> bool:
    """Wait for a client's first byte, and leave it unread. Raises OSError, also at the timeout.

    It polls, because the event loop of Windows cannot wait for data without reading it.
    """
    pause_s = MIN_POLL_INTERVAL_S
    async with asyncio.timeout(timeout_s):
        while True:
            with suppress(BlockingIOError):
                return sock.recv(1, socket.MSG_PEEK) == HANDSHAKE_RECORD
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_POLL_INTERVAL_S)


async def wait_for_admission(
    scheduler: RequestScheduler, address: str, sock: socket.socket
) -> None:
    """Wait until the handshake may begin. Raises ConnectionError if its client has left.

    After a failover thousands wait. Handshakes for those who gave up would delay the rest until
    they give up too. So would handshakes for those who are about to: in a long queue the first
    client that is still there always is, and nobody would be served.
    """
    began = perf_counter()
    await scheduler.wait_for_admission(scheduler.fair_queue.get_bucket(Priority.HANDSHAKE, address))
    waited_s = perf_counter() - began
    if sys.platform == "linux":
        if waited_s > MAX_QUEUE_WAIT_S:
            # Let the next ones pass. A patient client, such as a browser, is still there then.
            await asyncio.sleep(CLIENT_TIMEOUT_S - waited_s)
        if may_have_disconnected(sock):
            raise ConnectionAbortedError
    elif waited_s > MAX_QUEUE_WAIT_S:
        # Other systems do not tell whether the client has left. It connects again.
        raise ConnectionAbortedError
    scheduler.on_handshake()


def may_have_disconnected(sock: socket.socket) -> bool:
    """Whether the client has closed a socket that is not read yet. Only Linux can tell."""
    if sys.platform == "linux":
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        return bool(poll.poll(0))
    else:  # noqa: RET505 - for mypy
        return True


def record_cost(scheduler: RequestScheduler, address: str, tls: TimedSSLObject) -> None:
    """Note the cost of a complete handshake."""
    scheduler.fair_queue.get_bucket(Priority.HANDSHAKE, address).record_cost(
        CONNECTION_COST_FACTOR * tls.handshake_s
    )
