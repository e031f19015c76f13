"""A transport that is created on first use, so that a node-locked start does not import httpx."""

from __future__ import annotations

from collections.abc import Callable

from palclient.core.flow import Exchange, FailureKind, PendingRequest, RequestFailure
from palclient.platforms.locks import Waker
from palclient.transport import Transport


class LazyTransport:
    """Delegates to the transport that ``create`` returns on first use. Thread-safe.

    If the import fails, for example because a network share is gone, the request fails as if the
    server were unreachable, and the next request tries again.
    """

    def __init__(self, create: Callable[[], Transport]) -> None:
        self._create = create
        # Threads may race to create it. All use the first; the others never open a connection.
        self._created: list[Transport] = []

    def load(self) -> Transport | Exception:
        """Return the transport, or the error that prevents its creation. The first call blocks."""
        if not self._created:
            try:
                self._created.append(self._create())
            except Exception as error:  # noqa: BLE001 - a damaged module can raise anything
                return error
        return self._created[0]

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""
        return self._created[0].last_sent if self._created else None

    def exchange(self, call: PendingRequest, wakeup: Waker) -> Exchange:
        """Create an exchange that will send the request."""
        transport = self.load()
        if isinstance(transport, Exception):
            return FailedExchange(call, f"cannot load the HTTP library: {transport!r}")
        return transport.exchange(call, wakeup)

    def drop_connections(self) -> None:
        """Stop reusing the connections that are currently open."""
        if self._created:
            self._created[0].drop_connections()

    def after_fork(self) -> None:
        """Drop the parent's connections in a forked child."""
        if self._created:
            self._created[0].after_fork()

    def close(self) -> None:
        """Close the idle connections."""
        if self._created:
            self._created[0].close()


class FailedExchange:
    """An exchange that fails without sending its request."""

    next_deadline = 0.0

    def __init__(self, pending: PendingRequest, detail: str) -> None:
        self.pending = pending
        self._detail = detail

    def advance(self, now: float) -> RequestFailure:
        """Return the failure."""
        return RequestFailure(
            request_id=self.pending.id,
            now=now,
            kind=FailureKind.UNREACHABLE,
            sent=False,
            detail=self._detail,
        )

    def cancel(self) -> None:
        """Do nothing, since nothing was sent."""
