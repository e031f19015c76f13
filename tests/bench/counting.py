"""A client that counts its requests when they start, including those that it cancels later."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from palclient import Client
from palclient.core.flow import Call
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Nudged
from palclient.transport.exchange import Transport
from palclient.transport.remote_exchange import RemoteExchange
from palclient.transport.tls import Trust


class CountingTransport(Transport):
    """Record the start of every request in ``sent_at``, on the client's clock."""

    def __init__(self, trust: Trust | None = None) -> None:
        super().__init__(trust=trust)
        self.sent_at: list[float] = []

    def exchange(self, call: Call, wakeup: Nudged) -> RemoteExchange:
        """Record the request and execute it."""
        self.sent_at.append(monotonic())
        return super().exchange(call, wakeup)


@contextmanager
def counted_client(
    servername: str, ca_file: str | None = None
) -> Iterator[tuple[Client, CountingTransport]]:
    """Return a client like ``Client(servername)``, and its counting transport.

    With ``ca_file`` it uses TLS.
    """
    transport = CountingTransport(None if ca_file is None else Trust(ca_file))
    with Client(servername) as client:
        client._shared.open().route._transport = transport
        yield client, transport
