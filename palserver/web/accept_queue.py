"""Hold excess TLS connections as bare sockets during a reconnect storm.

After a restart or failover, every client retries every five seconds, and most attempts time out.
Setting up and scheduling a connection for each would saturate the event loop: no handshake would
complete, and the master would lose its etcd lease.
"""

from __future__ import annotations

import socket
import time
from collections import Counter, deque
from collections.abc import Callable

from palserver.web.handshakes import CLIENT_TIMEOUT_S, may_have_disconnected

HANDSHAKE_SLOTS = 128
"""Limits both the addresses awaiting a handshake and the waiting connections per address.

Limiting them separately keeps a flood from one address from blocking the others.
"""


class TlsAcceptQueue:
    """Passes accepted sockets to ``admit`` as handshake slots become available.

    Call `release_slot` once an admitted connection is no longer waiting for its handshake.
    """

    def __init__(self, admit: Callable[[socket.socket, str], None]) -> None:
        self._admit = admit
        self._admitted = Counter[str]()
        self._queued: deque[tuple[float, socket.socket, str]] = deque()

    def __len__(self) -> int:
        return len(self._queued)

    def add(self, sock: socket.socket, address: str) -> None:
        """Admit a socket if a slot is free, and queue it otherwise."""
        if self._has_slot(address):
            self._take_slot(sock, address)
        else:
            self._queued.append((time.monotonic(), sock, address))

    def release_slot(self, address: str) -> None:
        """Free a slot for the newest queued socket, whose client is furthest from timing out."""
        self._admitted[address] -= 1
        if not self._admitted[address]:
            del self._admitted[address]
        while self._queued and self._has_slot(self._queued[-1][2]):
            self._take_slot(*self._queued.pop()[1:])

    def sweep(self) -> None:
        """Dequeue overdue sockets: close the abandoned ones, and admit those still connected."""
        cutoff = time.monotonic() - CLIENT_TIMEOUT_S
        while self._queued and self._queued[0][0] < cutoff:
            _, sock, address = self._queued.popleft()
            if may_have_disconnected(sock):
                sock.close()
            else:
                self._take_slot(sock, address)

    def close(self) -> None:
        """Close all queued sockets."""
        while self._queued:
            self._queued.pop()[1].close()

    def _has_slot(self, address: str) -> bool:
        waiting = self._admitted[address]
        return waiting < HANDSHAKE_SLOTS if waiting else len(self._admitted) < HANDSHAKE_SLOTS

    def _take_slot(self, sock: socket.socket, address: str) -> None:
        self._admitted[address] += 1
        self._admit(sock, address)
