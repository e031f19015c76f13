"""Connect to an endpoint, in the manner of RFC 8305.

The addresses of a host are tried as soon as they are known, first the one that connected last, or
that was tried last if none did.
While one does not answer, the next is tried beside it, a few at a time. So a dead address costs
little time, however many there are.
"""

from __future__ import annotations

import socket

from palclient.core.flow import Outcome
from palclient.transport.resolver import AddressSearch
from palclient.transport.system import IN_PROGRESS, TransportError, describe_errno
from palclient.values import Value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from palclient.transport.pool import ConnectionPool, PooledConnection
    from palclient.transport.resolver import Address, Resolver
    from palclient.transport.system import NodeKey, Nudged

# The delay before the next address is tried; shorter if many addresses remain.
NEXT_S = 0.25
# The maximum number of concurrent connection attempts.
MAX_TRIES = 4
# A runner waits for one descriptor: the others are polled at this interval.
CHECK_S = 0.02


class ConnectAttempt(Value):
    """An attempt to connect to one address, which began at ``began``."""

    address: Address
    connection: PooledConnection
    began: float


class Dial:
    """One attempt to connect to a host.

    Wait until ``fd`` is writable, the wakeup is nudged, or ``due``; then call ``advance``.
    """

    def __init__(
        self,
        key: NodeKey,
        connections: ConnectionPool,
        resolver: Resolver,
        wakeup: Nudged,
        *,
        now: float,
        by: float,
    ) -> None:
        self.fd = -1
        self.due = by
        self._host, self._port = self._key = key
        self._connections = connections
        self._resolver = resolver
        self._search = AddressSearch(self._host, resolver, wakeup, now=now)
        self._began = now
        self._by = by
        self._next_at = now
        self._tried: set[Address] = set()
        self._tries: list[ConnectAttempt] = []
        self._errors: list[TransportError] = []

    def advance(self, now: float) -> PooledConnection | None:
        """Do what is possible without blocking.

        Returns the connection, or None to wait and call again. Raises TransportError when no
        address is left, or the time is over.
        """
        connected = self._find_connected() or self._try_next(now)
        if connected is not None:
            self._tries.remove(connected)
            self.cancel()
            self._resolver.prefer(self._host, connected.address)
            return connected.connection
        if now >= self._by or (self._search.is_over and not self._tries):
            raise self._make_error(now)
        return None

    def cancel(self) -> None:
        """Stop the look-up and close the sockets."""
        self._search.cancel()
        for each in self._tries:
            self._connections.close(each.connection)
        self._tries.clear()

    def _find_connected(self) -> ConnectAttempt | None:
        """Return an attempt that succeeded, and end those that failed."""
        for each in tuple(self._tries):
            sock = each.connection.sock
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                self._end(each, *describe_errno(code))
            elif is_connected(sock):
                if not is_self_connected(sock):
                    return each
                self._end(each, Outcome.REFUSED, "nobody listens there")
        return None

    def _try_next(self, now: float) -> ConnectAttempt | None:
        """Try the next addresses that are due. Returns an attempt that succeeded at once."""
        untried = [each for each in self._search.addresses(now) if each not in self._tried]
        while untried and (now >= self._next_at or not self._tries):
            if len(self._tries) == MAX_TRIES:
                self._end(
                    self._tries[0], Outcome.TIMED_OUT, describe_timeout(now - self._tries[0].began)
                )
            self._next_at = now + min(NEXT_S, max(0.0, self._by - now) / len(untried))
            self._begin(untried.pop(0), now)
            connected = self._find_connected()
            if connected is not None:
                return connected
        self.fd = self._tries[-1].connection.fd if self._tries else -1
        dues = [self._by]
        if untried:
            dues.append(self._next_at)
        elif not self._search.is_over and now < self._search.late_at:
            dues.append(self._search.late_at)
        if len(self._tries) > 1:
            dues.append(now + CHECK_S)
        self.due = min(dues)
        return None

    def _begin(self, address: Address, now: float) -> None:
        """Begin to connect to one address."""
        self._tried.add(address)
        family, (ip, _, *rest) = address
        try:
            connection = self._connections.open(self._key, family)
        except OSError as error:
            # No descriptor is left, or this machine does not support the address family.
            self._note_failure(address, *describe_errno(error.errno or 0))
            return
        self._tries.append(ConnectAttempt(address=address, connection=connection, began=now))
        code = connection.sock.connect_ex((ip, self._port, *rest))
        if code and code not in IN_PROGRESS:
            self._end(self._tries[-1], *describe_errno(code))

    def _end(self, tried: ConnectAttempt, outcome: Outcome, detail: str) -> None:
        """End an attempt that failed."""
        self._note_failure(tried.address, outcome, detail)
        self._connections.close(tried.connection)
        self._tries.remove(tried)

    def _note_failure(self, address: Address, outcome: Outcome, detail: str) -> None:
        self._errors.append(TransportError(outcome, f"{address[1][0]}: {detail}"))

    def _make_error(self, now: float) -> TransportError:
        """Return one error for all addresses; a refusal determines its outcome."""
        if self._tries:
            # The last address had the least time, perhaps too little: try it first next time.
            self._resolver.prefer(self._host, self._tries[-1].address)
        for each in tuple(self._tries):
            self._end(each, Outcome.TIMED_OUT, describe_timeout(now - each.began))
        self._resolver.expire(self._host)
        if not self._errors:
            if self._search.is_over:
                return TransportError(Outcome.NAME_UNKNOWN, f"{self._host}: {self._search.error}")
            waited = f"the name {self._host} was not resolved within {now - self._began:.3g} s"
            return TransportError(Outcome.TIMED_OUT, waited)
        shown = next(
            (error for error in self._errors if error.outcome is Outcome.REFUSED), self._errors[-1]
        )
        return TransportError(shown.outcome, "; ".join(error.detail for error in self._errors))


def describe_timeout(after_s: float) -> str:
    """Describe an address that did not answer."""
    return f"no answer to the connection request within {after_s:.3g} s"


def is_connected(sock: socket.socket) -> bool:
    """Return whether the connection is established."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def is_self_connected(sock: socket.socket) -> bool:
    """Return whether a connected socket is its own peer.

    On loopback a connection to a free port of the ephemeral range can get that port as its source.
    It then connects to itself, and would keep the node from binding the port.
    """
    return bool(sock.getpeername() == sock.getsockname())
