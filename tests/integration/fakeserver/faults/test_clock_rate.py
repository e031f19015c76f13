"""``clock_rate``: a clock that runs too fast or too slow."""

from __future__ import annotations

import time
from datetime import datetime

import pytest

from fakeserver import FakeTriad
from tests.support.probing import request_node, wait_for

pytestmark = pytest.mark.real


def test_clock_rate_speeds_up_server_time_until_healed(triad: FakeTriad) -> None:

    def read_server_time_s() -> float:
        timestamp = request_node(triad.tertiary, "GET", "/v1/status")[1]["server_time"]
        return datetime.fromisoformat(timestamp).timestamp()

    triad.tertiary.clock_rate(100)
    start_s = time.monotonic()
    server_start_s = read_server_time_s()
    wait_for(
        lambda: read_server_time_s() - server_start_s > time.monotonic() - start_s + 3,
        "the clock is seconds ahead",
    )

    # Healing restores the normal rate without setting the clock back.
    triad.heal()
    healed_s = time.monotonic()
    server_healed_s = read_server_time_s()

    assert server_healed_s > server_start_s
    assert read_server_time_s() - server_healed_s <= time.monotonic() - healed_s + 0.01
