"""HTTP/1.1 calls over non-blocking sockets, and adapters for other transports.

Belongs here: connections, host names, the form of HTTP messages, errors of the system.
Does not: what a request asks (`core`), threads and event loops (`runtime`).
"""

from __future__ import annotations

from typing import Protocol

from palclient.core.flow import Answered, Call, Failed
from palclient.transport.exchange import Exchange, Transport
from palclient.transport.system import Nudged, monotonic

__all__ = ["AnyExchange", "AnyTransport", "Exchange", "Transport", "monotonic"]


class AnyExchange(Protocol):
    """A call in progress; see ``Exchange``."""

    @property
    def call(self) -> Call:
        """What is sent, and where."""

    @property
    def due(self) -> float:
        """The latest time for the next call of ``advance``."""

    @property
    def fd(self) -> int:
        """The descriptor to wait for; -1 to wait for the wakeup only."""

    @property
    def is_writing(self) -> bool:
        """Whether to wait until ``fd`` is writable, not readable."""

    @property
    def is_delegated(self) -> bool:
        """Whether another runner of palclient runs the call and logs its end."""

    def advance(self, now: float) -> Answered | Failed | None:
        """Do what is possible without blocking. Returns the end of the call, or None."""

    def cancel(self) -> None:
        """Cancel the call."""


class AnyTransport(Protocol):
    """The interface of ``Transport`` and its replacements."""

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call."""

    def drop_connections(self) -> None:
        """Reuse no connection that is open now."""

    def forget(self) -> None:
        """In a forked child: release the parent's connections."""

    def close(self) -> None:
        """Close the idle connections."""
