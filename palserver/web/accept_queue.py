"""Hold new TLS connections as bare sockets while more of them wait than can be served in time.

After a restart or a failover every desktop connects again each five seconds, and most attempts end
unanswered. To set up a connection, a task and a turn for each of them would take all of the
server's time: it would get to no handshake, and a master would lose its lease in etcd.
"""

from __future__ import annotations

import socket
import time
from collections import Counter, deque
from collections.abc import Callable

from palserver.web.handshakes import CLIENT_TIMEOUT_S, may_have_disconnected

HANDSHAKE_SLOTS = 128
"""So many addresses wait for a handshake at a time, each with so many connections at most.

One address that loops on new connections therefore keeps no other in the lobby.
"""


class AcceptQueue:
    """Passes each accepted socket to ``admit``, now or later, unless its client leaves first.

    The owner calls `leave` when an admitted connection has stopped waiting for its handshake.
    """

    def __init__(self, admit: Callable[[socket.socket, str], None]) -> None:
        self._admit = admit
        self._admitted = Counter[str]()
        self._queued: deque[tuple[float, socket.socket, str]] = deque()

    def __len__(self) -> int:
        return len(self._queued)

    def add(self, sock: socket.socket, address: str) -> None:
        """Admit a socket, or hold it."""
        if self._has_slot(address):
            self._take_slot(sock, address)
        else:
            self._queued.append((time.monotonic(), sock, address))

    def release_slot(self, address: str) -> None:
        """Give the free place to the newest socket, whose client has the most patience left."""
        self._admitted[address] -= 1
        if not self._admitted[address]:
            del self._admitted[address]
        while self._queued and self._has_slot(self._queued[-1][2]):
            self._take_slot(*self._queued.pop()[1:])

    def sweep(self) -> None:
        """Close the sockets whose clients have given up. Admit the patient, such as a browser."""
        given_up_at = time.monotonic() - CLIENT_TIMEOUT_S
        while self._queued and self._queued[0][0] < given_up_at:
            _, sock, address = self._queued.popleft()
            if may_have_disconnected(sock):
                sock.close()
            else:
                self._take_slot(sock, address)

    def close(self) -> None:
        """Close all sockets that are held."""
        while self._queued:
            self._queued.pop()[1].close()

    def _has_slot(self, address: str) -> bool:
        waiting = self._admitted[address]
        return waiting < HANDSHAKE_SLOTS if waiting else len(self._admitted) < HANDSHAKE_SLOTS

    def _take_slot(self, sock: socket.socket, address: str) -> None:
        self._admitted[address] += 1
        self._admit(sock, address)
