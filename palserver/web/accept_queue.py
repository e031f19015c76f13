"""Hold excess TLS connections as bare sockets during a reconnect storm.

After a restart or failover, every client retries every five seconds, and most attempts time out.
Setting up and scheduling a connection for each would saturate the event loop: no handshake would
complete, and the master would lose its etcd lease.
"""

from __future__ import annotations

import socket
import time
from collections import Counter, OrderedDict
from collections.abc import Callable

from palserver.web.handshakes import CLIENT_TIMEOUT_S, may_have_disconnected

HANDSHAKE_SLOTS = 128
"""The addresses that await a handshake share this many slots equally, with at least one each.

If every office behind NAT had that many, its connections would time out before their turn. A new
address does not wait for a free slot, so a flood from one address cannot block the others.
"""


class TlsAcceptQueue:
    """Passes accepted sockets to ``admit`` as handshake slots become available.

    Call `release_slot` once an admitted connection is no longer waiting for its handshake.
    """

    def __init__(self, admit: Callable[[socket.socket, str], None]) -> None:
        self._admit = admit
        self._admitted = Counter[str]()
        # Each address's sockets and their arrival times. In both, the latest arrival is last.
        self._queued: OrderedDict[str, list[tuple[float, socket.socket]]] = OrderedDict()
        self._queued_count = 0

    def __len__(self) -> int:
        return self._queued_count

    def add(self, sock: socket.socket, address: str) -> None:
        """Admit a socket if a slot is free, and queue it otherwise."""
        if self._has_slot(address):
            self._take_slot(sock, address)
        else:
            self._queued.setdefault(address, []).append((time.monotonic(), sock))
            self._queued.move_to_end(address)
            self._queued_count += 1

    def release_slot(self, address: str) -> None:
        """Free a slot for the newest queued socket, whose client is furthest from timing out."""
        self._admitted[address] -= 1
        if not self._admitted[address]:
            del self._admitted[address]
            address = next((key for key in reversed(self._queued) if key not in self._admitted), "")
        while address in self._queued and self._has_slot(address):
            self._take_slot(self._dequeue(address, -1), address)

    def sweep(self) -> None:
        """Dequeue overdue sockets: close the abandoned ones, and admit those still connected."""
        cutoff = time.monotonic() - CLIENT_TIMEOUT_S
        for address, queue in list(self._queued.items()):
            while queue and queue[0][0] < cutoff:
                sock = self._dequeue(address, 0)
                if may_have_disconnected(sock):
                    sock.close()
                else:
                    self._take_slot(sock, address)

    def close(self) -> None:
        """Close all queued sockets."""
        for address, queue in list(self._queued.items()):
            while queue:
                self._dequeue(address, -1).close()

    def _dequeue(self, address: str, index: int) -> socket.socket:
        _, sock = self._queued[address].pop(index)
        self._queued_count -= 1
        if not self._queued[address]:
            del self._queued[address]
        return sock

    def _has_slot(self, address: str) -> bool:
        if address in self._admitted:
            return self._admitted[address] < HANDSHAKE_SLOTS // len(self._admitted)
        return len(self._admitted) < HANDSHAKE_SLOTS

    def _take_slot(self, sock: socket.socket, address: str) -> None:
        try:
            self._admit(sock, address)
        except Exception:
            sock.close()
            raise
        self._admitted[address] += 1  # Not earlier, since a failed socket never releases its slot.
