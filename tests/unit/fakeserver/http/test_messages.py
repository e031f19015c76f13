"""Requests that h11 parses."""

from __future__ import annotations

import pytest

from fakeserver.http.messages import H11Exchange
from palserver.wire import codec


def test_percent_encoded_question_mark_does_not_start_query() -> None:
    """It is part of the checkout ID (RFC 3986, 2.4), which is therefore invalid."""
    exchange = H11Exchange(lambda _path, _headers: 0)
    request = exchange.feed(b"DELETE /v1/checkouts/%3Fx HTTP/1.1\r\nhost: a\r\n\r\n")
    assert request is not None
    with pytest.raises(codec.Refused, match="UUID"):
        codec.decode_request(method=request.method, path=request.path, headers=(), body=b"")
