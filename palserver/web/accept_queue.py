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

from palserver.web.handshakes import GIVEN_UP_S, may_have_left

PLACES = 128
"""So many addresses wait for a handshake at a time, each with so many connections at most.

One address that loops on new connections therefore keeps no other in the lobby.
"""


class Lobby:
    """Passes each accepted socket to ``admit``, now or later, unless its client leaves first.

    The owner calls `leave` when an admitted connection has stopped waiting for its handshake.
    """

    def __init__(self, admit: Callable[[socket.socket, str], None]) -> None:
        self._admit = admit
        self._admitted = Counter[str]()
        self._held: deque[tuple[float, socket.socket, str]] = deque()

    def __len__(self) -> int:
        return len(self._held)

    def enter(self, sock: socket.socket, address: str) -> None:
        """Admit a socket, or hold it."""
        if self._has_place(address):
            self._let_in(sock, address)
        else:
            self._held.append((time.monotonic(), sock, address))

    def leave(self, address: str) -> None:
        """Give the free place to the newest socket, whose client has the most patience left."""
        self._admitted[address] -= 1
        if not self._admitted[address]:
            del self._admitted[address]
        while self._held and self._has_place(self._held[-1][2]):
            self._let_in(*self._held.pop()[1:])

    def sweep(self) -> None:
        """Close the sockets whose clients have given up. Admit the patient, such as a browser."""
        given_up_at = time.monotonic() - GIVEN_UP_S
        while self._held and self._held[0][0] < given_up_at:
            _, sock, address = self._held.popleft()
            if may_have_left(sock):
                sock.close()
            else:
                self._let_in(sock, address)

    def close(self) -> None:
        """Close all sockets that are held."""
        while self._held:
            self._held.pop()[1].close()

    def _has_place(self, address: str) -> bool:
        waiting = self._admitted[address]
        return waiting < PLACES if waiting else len(self._admitted) < PLACES

    def _let_in(self, sock: socket.socket, address: str) -> None:
        self._admitted[address] += 1
        self._admit(sock, address)
