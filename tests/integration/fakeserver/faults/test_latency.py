"""``latency``: everything that the node sends is delayed."""

from __future__ import annotations

import time

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, answers, connected

pytestmark = pytest.mark.real


def test_a_slow_node_answers_late_on_every_connection(triad: FakeTriad) -> None:
    """The delay is in seconds. After ``heal``, delayed data is sent at once."""
    with connected(triad.tertiary) as kept:
        triad.tertiary.latency(0.1, 0.02)
        began = time.monotonic()
        kept.sendall(STATUS)
        assert kept.recv(12) == b"HTTP/1.1 200"
        assert time.monotonic() - began >= 0.1
        began = time.monotonic()
        assert answers(triad.tertiary)
        assert time.monotonic() - began >= 0.1
    triad.tertiary.latency(1000, clients_only=True)
    with connected(triad.tertiary) as late:
        late.sendall(STATUS)
        triad.heal()
        assert late.recv(12) == b"HTTP/1.1 200"
