"""The ``Relay`` header."""

import pytest

from palserver.wire.relay import parse_relay_header


@pytest.mark.parametrize("value", [b"term=7, after=250", b"term=7,after=250, future=1"])
def test_header_gives_term_and_delay(value):
    assert parse_relay_header([(b"relay", value)]) == (7, 0.25, False, 0)
    assert parse_relay_header([(b"relay", value + b", call=9, cached")]) == (7, 0.25, True, 9)


@pytest.mark.parametrize("value", [b"", b"proxy.example", b"term=7", b"term=-1, after=0"])
def test_other_value_is_ignored(value):
    assert parse_relay_header([(b"relay", value)]) is None
