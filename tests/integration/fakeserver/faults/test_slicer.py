"""``slicer``: responses arrive one byte at a time."""

from __future__ import annotations

import time

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import STATUS_REQUEST, connect

pytestmark = pytest.mark.real


def test_slicer_sends_one_byte_at_a_time_until_healed(triad: FakeTriad) -> None:
    triad.primary.slicer(0.05, clients_only=True)
    with connect(triad.primary) as client:
        start_s = time.monotonic()
        client.sendall(STATUS_REQUEST)
        assert [client.recv(1) for _ in range(3)] == [b"H", b"T", b"T"]
        # Two pauses of 50 ms. Only the total is timed, since a late reader gets bytes together.
        assert time.monotonic() - start_s > 0.075

        triad.heal()
        remainder = b""
        while b'"software"' not in remainder:  # A field near the end of the response.
            chunk = client.recv(65536)
            assert chunk, "the node has closed the connection"
            remainder += chunk

    assert remainder.startswith(b"P/1.1 200")
