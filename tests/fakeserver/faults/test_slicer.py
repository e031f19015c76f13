"""``slicer``: replies arrive one byte at a time."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.fakeserver.faults.outside import STATUS, connected

pytestmark = pytest.mark.real


def test_a_reply_arrives_one_byte_at_a_time(triad: FakeTriad) -> None:
    """This defeats timeouts that restart with each byte."""
    triad.primary.slicer(0.05, clients_only=True)
    with connected(triad.primary) as client:
        client.sendall(STATUS)
        assert [len(client.recv(100)) for _ in range(3)] == [1, 1, 1]
        triad.heal()
        text = b""
        while b'"software"' not in text:
            text += client.recv(65536)
    assert text.startswith(b"P/1.1 200")
