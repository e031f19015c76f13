"""Calls through httpx: over palclient's own connections, or a transport of the application.

Belongs here: connections, proxies, host names, the threads that wait for them, errors of the
system. Does not: what a request asks (`core`), running flows (`runtime`).
"""

from __future__ import annotations

from typing import Protocol

from palclient.core.flow import Answered, Call, Failed
from palclient.platforms.locks import Nudged
from palclient.transport.exchange import Transport

__all__ = ["AnyExchange", "AnyTransport", "Transport"]


class AnyExchange(Protocol):
    """A call in progress; see ``RemoteExchange``."""

    @property
    def call(self) -> Call:
        """What is sent, and where."""

    @property
    def due(self) -> float:
        """The latest time for the next call of ``advance``."""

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
