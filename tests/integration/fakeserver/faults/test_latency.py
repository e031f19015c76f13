"""``latency``: everything that the node sends is delayed."""

from __future__ import annotations

import time

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    STATUS_REQUEST,
    connect,
    responds_to_status,
)

pytestmark = pytest.mark.real


def test_latency_delays_responses_on_open_and_new_connections(triad: FakeTriad) -> None:
    with connect(triad.tertiary) as open_connection:
        triad.tertiary.latency(0.1, jitter_s=0.02)
        start_s = time.monotonic()
        open_connection.sendall(STATUS_REQUEST)
        assert open_connection.recv(12) == b"HTTP/1.1 200"
        assert time.monotonic() - start_s >= 0.1

        start_s = time.monotonic()
        assert responds_to_status(triad.tertiary)
        assert time.monotonic() - start_s >= 0.1


def test_heal_sends_delayed_response_immediately(triad: FakeTriad) -> None:
    triad.tertiary.latency(1000, clients_only=True)
    with connect(triad.tertiary) as client:
        client.sendall(STATUS_REQUEST)
        triad.heal()
        assert client.recv(12) == b"HTTP/1.1 200"
