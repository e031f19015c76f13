"""The ``Relay`` header, with which a client asks a standby to pass a request on to the master."""

from __future__ import annotations

import re
from typing import NamedTuple

from palserver.wire.codec import Headers

_match_header = re.compile(rb"\s*term=([0-9]{1,16})\s*,\s*after=([0-9]{1,5})\s*(,.*)?").fullmatch


class RawRequest(NamedTuple):
    """An HTTP request as it arrived. The master decodes and validates a relayed one again."""

    method: str
    path: str
    headers: Headers
    body: bytes
    address: str
    uses_tls: bool


class RelayHeader(NamedTuple):
    """Permission to relay a request to the master of ``term``, once ``delay_s`` has passed.

    ``is_cached`` means that the client has not tried the master for this request.
    """

    term: int
    delay_s: float
    is_cached: bool


def parse_relay_header(headers: Headers) -> RelayHeader | None:
    """Parse ``Relay: term=N, after=MS[, cached]``. Like older servers, ignore any other value."""
    match = _match_header(dict(headers).get(b"relay", b""))
    if not match:
        return None
    flags = map(bytes.strip, (match[3] or b"").split(b","))
    return RelayHeader(int(match[1]), int(match[2]) / 1000, b"cached" in flags)
