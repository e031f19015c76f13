"""Add the access key to the requests that need it. Nothing above the transport sees the key."""

from __future__ import annotations

from collections.abc import Callable

from palclient.core.flow import Call
from palclient.formats.access_key import AccessKey
from palclient.platforms.locks import Nudged
from palclient.transport import AnyExchange, AnyTransport
from palclient.values import replace


class KeyedTransport:
    """A transport that sends its calls through another one."""

    def __init__(self, transport: AnyTransport, read_key: Callable[[], AccessKey | None]) -> None:
        self._transport = transport
        self._read_key = read_key
        self.drop_connections = transport.drop_connections
        self.forget = transport.forget
        self.close = transport.close
        # Of a transport that an application injected; None otherwise.
        self.aclose = getattr(transport, "aclose", None)

    @property
    def last_sent(self) -> object:
        """See ``AnyTransport``."""
        return self._transport.last_sent

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call; with the key if it is a checkout, a loan or a usage report."""
        request = call.request
        needs_key = request.method == "PUT" or request.target.startswith("/v1/usage")
        if needs_key and (key := self._read_key()) is not None:
            call = replace(call, request=replace(request, headers=(*request.headers, key.header)))
        return self._transport.exchange(call, wakeup)
