"""Send each request with a nonce, and have the signature of its answer checked."""

from __future__ import annotations

import os
from collections.abc import Collection
from datetime import date

from palclient.core.flow import Answered, Call, Failed
from palclient.core.signatures import Verifier
from palclient.licenses.file.signing import verify
from palclient.platforms.locks import Nudged
from palclient.transport import AnyExchange, AnyTransport
from palclient.transport.signed_license import read_signed_license
from palclient.values import replace


def new_verifier(publisher_keys: Collection[bytes]) -> Verifier:
    """Return a verifier with these keys and the clock of this computer."""
    return Verifier(
        read_license=lambda text: read_signed_license(text, publisher_keys),
        verify=verify,
        today=date.today,
    )


class SignedTransport:
    """A transport whose answers are checked; it sends the calls through another one."""

    def __init__(self, transport: AnyTransport, verifier: Verifier) -> None:
        self._transport = transport
        self.verifier = verifier
        self.drop_connections = transport.drop_connections
        self.forget = transport.forget
        self.close = transport.close
        # Of a transport that an application injected; None otherwise.
        self.aclose = getattr(transport, "aclose", None)

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""
        return self._transport.last_sent

    def exchange(self, call: Call, wakeup: Nudged) -> SignedExchange:
        """Create a call with a nonce of its own."""
        nonce = os.urandom(16).hex()
        headers = (*call.request.headers, *self.verifier.headers(nonce))
        signed = replace(call, request=replace(call.request, headers=headers))
        return SignedExchange(self._transport.exchange(signed, wakeup), self.verifier, nonce)


class SignedExchange:
    """A call whose answer counts only if it is signed."""

    def __init__(self, exchange: AnyExchange, verifier: Verifier, nonce: str) -> None:
        self._exchange = exchange
        self._verifier = verifier
        self._nonce = nonce
        self.call = exchange.call
        self.cancel = exchange.cancel

    @property
    def due(self) -> float:
        """See ``AnyExchange``."""
        return self._exchange.due

    def advance(self, now: float) -> Answered | Failed | None:
        """See ``AnyExchange``; an answer that is not signed counts as none."""
        ended = self._exchange.advance(now)
        if not isinstance(ended, Answered):
            return ended
        return self._verifier.checked(ended, self._nonce, self.call.request)
