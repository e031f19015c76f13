"""The ``Relay`` header."""

import pytest

from palclient.core.wire.protocol import LongPoll, RenewRequest, encode
from palserver.wire.relay import parse_relay_header


@pytest.mark.parametrize("value", [b"term=7, after=250", b"term=7,after=250, future=1"])
def test_header_gives_term_and_delay(value):
    assert parse_relay_header([(b"relay", value)]) == (7, 0.25, False, 0)
    assert parse_relay_header([(b"relay", value + b", call=9, cached")]) == (7, 0.25, True, 9)


@pytest.mark.parametrize("value", [b"", b"proxy.example", b"term=7", b"term=-1, after=0"])
def test_other_value_is_ignored(value):
    assert parse_relay_header([(b"relay", value)]) is None


def test_client_sends_header_in_released_format():
    long_poll = LongPoll(
        wait_s=5, after_term=7, relay_term=7, relay_after_s=0.25, relay_call=9, is_relay_cached=True
    )
    request = encode(RenewRequest(ids=()), long_poll)
    assert ("Relay", "term=7, after=250, call=9, cached") in request.headers
