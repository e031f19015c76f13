"""Recognize a TLS handshake, let it wait for its turn, and charge its address for it."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import sys
from contextlib import suppress
from time import perf_counter

from palserver.web.fair_queue import Rank
from palserver.web.scheduler import Scheduler

WHOLE_COST = 2
"""Setting a connection up and ending it takes about as long as its handshake."""

HANDSHAKE_RECORD = b"\x16"
"""The first byte that a client of TLS sends (RFC 8446, 5.1). HTTP begins with a letter."""

LATE_S = 3.5
"""A client that has waited longer may give up between its handshake and its answer."""

GIVEN_UP_S = 5.5
"""palclient of all releases has ended its attempt by then."""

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
    they give up too. So would handshakes for those who are about to: in a long queue the first
    client that is still there always is, and nobody would be served.
    """
    began = perf_counter()
    await scheduler.take_turn(scheduler.shares.account(Rank.HANDSHAKE, address))
    waited_s = perf_counter() - began
    if sys.platform == "linux":
        if waited_s > LATE_S:
            # Let the next ones pass. A patient client, such as a browser, is still there then.
            await asyncio.sleep(GIVEN_UP_S - waited_s)
        if may_have_left(sock):
            raise ConnectionAbortedError
    elif waited_s > LATE_S:
        # Other systems do not tell whether the client has left. It connects again.
        raise ConnectionAbortedError
    scheduler.note_handshake()


def may_have_left(sock: socket.socket) -> bool:
    """Whether the client has closed a socket that is not read yet. Only Linux can tell."""
    if sys.platform == "linux":
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        return bool(poll.poll(0))
    else:  # noqa: RET505 - for mypy
        return True


def charge(scheduler: Scheduler, address: str, tls: TimedTls) -> None:
    """Note the cost of a complete handshake."""
    scheduler.shares.account(Rank.HANDSHAKE, address).note_cost(WHOLE_COST * tls.took_s)
