"""``slicer``: replies arrive one byte at a time."""

from __future__ import annotations

import time

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, connected

pytestmark = pytest.mark.real


def test_a_reply_arrives_one_byte_at_a_time(triad: FakeTriad) -> None:
    """This defeats timeouts that restart with each byte."""
    triad.primary.slicer(0.05, clients_only=True)
    with connected(triad.primary) as client:
        began = time.monotonic()
        client.sendall(STATUS)
        assert [client.recv(1) for _ in range(3)] == [b"H", b"T", b"T"]
        assert time.monotonic() - began > 0.075  # two pauses; a late reader gets bytes together
        triad.heal()
        text = b""
        while b'"software"' not in text:
            piece = client.recv(65536)
            assert piece, "the node has closed the connection"
            text += piece
    assert text.startswith(b"P/1.1 200")
