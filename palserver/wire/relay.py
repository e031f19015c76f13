"""The ``Relay`` header, with which a client asks a standby to pass a request on to the master."""

from __future__ import annotations

import re
from typing import NamedTuple

from palserver.wire.codec import Headers

_match_header = re.compile(rb"\s*term=([0-9]{1,16})\s*,\s*after=([0-9]{1,5})\s*(,.*)?").fullmatch
_search_call = re.compile(rb",\s*call=([0-9]{1,15})").search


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

    ``is_cached`` means that the client has not tried the master for this request. ``call`` is the
    same in all copies of one attempt, or 0.
    """

    term: int
    delay_s: float
    is_cached: bool
    call: int


def parse_relay_header(headers: Headers) -> RelayHeader | None:
    """Parse ``Relay: term=N, after=MS[, call=N][, cached]``, and ignore any other value."""
    match = _match_header(dict(headers).get(b"relay", b""))
    if not match:
        return None
    flags = map(bytes.strip, (match[3] or b"").split(b","))
    call = _search_call(match[0])
    return RelayHeader(
        int(match[1]), int(match[2]) / 1000, b"cached" in flags, int(call[1]) if call else 0
    )
