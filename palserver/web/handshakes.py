"""Recognize a TLS handshake, let it wait for its turn, and charge its address for it."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import sys
from contextlib import suppress
from time import perf_counter

from palserver.web.scheduler import Scheduler
from palserver.web.shares import Rank

WHOLE_COST = 2
"""Setting a connection up and ending it takes about as long as its handshake."""

HANDSHAKE_RECORD = b"\x16"
"""The first byte that a client of TLS sends (RFC 8446, 5.1). HTTP begins with a letter."""

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.001, 0.25


class TimedTls(ssl.SSLObject):
    """Notes how long its handshake computes, which depends much on the kind of key."""

    took_s = 0.0

    def do_handshake(self) -> None:
        """See `ssl.SSLObject`."""
        began = perf_counter()
        try:
            super().do_handshake()
        finally:
            self.took_s += perf_counter() - began


async def begins_with_tls(sock: socket.socket, timeout_s: float) -> bool:
    """Wait for a client's first byte, and leave it unread. Raises OSError, also at the timeout.

    It polls, because the event loop of Windows cannot wait for data without reading it.
    """
    pause_s = FIRST_PAUSE_S
    async with asyncio.timeout(timeout_s):
        while True:
            with suppress(BlockingIOError):
                return sock.recv(1, socket.MSG_PEEK) == HANDSHAKE_RECORD
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)


async def await_turn(scheduler: Scheduler, address: str, sock: socket.socket) -> None:
    """Wait until the handshake may begin. Raises ConnectionError if its client has left.

    After a failover thousands wait. Handshakes for those who gave up would delay the rest until
    they give up too.
    """
    await scheduler.take_turn(scheduler.shares.account(Rank.HANDSHAKE, address))
    if sys.platform == "linux":
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        if poll.poll(0):
            raise ConnectionAbortedError


def charge(scheduler: Scheduler, address: str, tls: TimedTls) -> None:
    """Note the cost of a complete handshake."""
    scheduler.shares.account(Rank.HANDSHAKE, address).note_cost(WHOLE_COST * tls.took_s)
