"""HTTP requests through httpx, over palclient's connections or an application's transport.

This package handles connections, proxies, worker threads and OS errors. The content of
requests belongs in `core`, and running flows belongs in `runtime`.

An application with a node-locked license sends nothing, and must not wait for httpx to be imported.
Other packages therefore import only this file, `lazy`, `sockets` and `wakeup` at module level.
`TransportFactory.create_transport` in ``client/connection/route.py`` imports the rest as soon as a
server is configured, or on the first request if the client has a license file.

A long-running application must be able to connect whenever a new one could, so everything that a
transport caches is invalidated by something. A "foreign response" below is a gateway error or a
response from an unrelated service.

    connection          An error or timeout; a foreign response (``discard_connection``); an error
    (`pool`)            status, if the host name now resolves elsewhere (`network`); a system
                        suspend; 5 s of idleness, or 200 s for renewals.
    host's addresses    10 s; failure to connect to any of them; a foreign response. Stale
                        addresses are used only while DNS is slow or failing (`platforms.resolver`).
    preferred address   15 s; a connection to another address; a foreign response.
    CA file (`tls`)     Each transport reads it, and the client creates a new transport when its
                        content changes. An unusable file is read again for each request.
    system trust store  An untrusted certificate, if the store was read more than 10 s ago.
    TLS session         Rejection by the server; a reload of the certificates.
    system proxy        A failed request, if the setting was read more than 10 s ago (`proxies`).
    refused password    30 s (`proxy_login`).

An application that supplies its own ``tls=`` context or transport is responsible for refreshing it.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Protocol

from palclient.core.flow import Exchange, PendingRequest
from palclient.platforms.locks import Waker

# The ``tls`` argument is annotated with this name, so that ``ssl`` is only imported if a tool such
# as ``typing.get_type_hints`` evaluates the annotation.
if TYPE_CHECKING:
    from ssl import SSLContext as SSLContext
else:

    def __getattr__(name: str) -> object:
        if name != "SSLContext":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from ssl import SSLContext

        return SSLContext


is_urgent: ContextVar[bool] = ContextVar("palclient.is_urgent", default=False)
"""True on the renewal thread, whose requests never queue behind the application's."""


class Transport(Protocol):
    """The interface of ``DefaultTransport`` and its replacements."""

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""

    def exchange(self, call: PendingRequest, wakeup: Waker) -> Exchange:
        """Create an exchange that will send the request."""

    def drop_connections(self) -> None:
        """Stop reusing the connections that are currently open."""

    def after_fork(self) -> None:
        """Drop the parent's connections in a forked child."""

    def close(self) -> None:
        """Close the idle connections."""
