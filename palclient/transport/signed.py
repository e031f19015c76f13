"""Send each request with a nonce, and have the signature of its answer checked."""

from __future__ import annotations

import os
from collections.abc import Collection
from datetime import date

from palclient.core.flow import Answered, Call, Failed
from palclient.core.signatures import SignedLicense, Verifier
from palclient.errors import LicenseFileError
from palclient.formats.license.feature_lines import FeatureLine
from palclient.formats.license.reader import read_license_file
from palclient.formats.license.signing import Signature, check_signature, verify
from palclient.values import replace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from palclient.transport import AnyExchange, AnyTransport
    from palclient.transport.system import Nudged


def new_verifier(publisher_keys: Collection[bytes]) -> Verifier:
    """Return a verifier with these keys and the clock of this computer."""
    return Verifier(
        read_license=lambda text: read_signed_license(text, publisher_keys),
        verify=verify,
        today=date.today,
    )


def read_signed_license(text: str, publisher_keys: Collection[bytes]) -> SignedLicense | None:
    """Read the lines that one of the publisher's keys has signed; None if there are none."""
    try:
        license_file = read_license_file(text.encode())
    except (LicenseFileError, UnicodeEncodeError):
        return None
    tampered = set()
    seats: dict[str, tuple[tuple[int | None, date | None], ...]] = {}
    for line in license_file.features:
        if line.superseded_by is not None:
            continue
        if any(
            check_signature(license_file, line, by=key) is Signature.FITS for key in publisher_keys
        ):
            seats[line.name] = (*seats.get(line.name, ()), _get_seats(line))
        else:
            tampered.add(line.name)
    if not seats:
        return None
    keys = frozenset(server.key for server in license_file.servers if server.key)
    return SignedLicense(server_keys=keys, seats=seats, tampered=frozenset(tampered))


def _get_seats(line: FeatureLine) -> tuple[int | None, date | None]:
    return line.count or None, line.expiry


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
