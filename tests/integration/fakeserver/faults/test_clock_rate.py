"""``clock_rate``: a clock that runs too fast or too slow."""

from __future__ import annotations

import time
from datetime import datetime

import pytest

from fakeserver import FakeTriad
from tests.support.probing import request_node, wait_for

pytestmark = pytest.mark.real


def test_a_clock_that_runs_too_fast(triad: FakeTriad) -> None:
    """The node's dates drift. After ``heal`` the rate is normal, without a jump."""

    def server_s() -> float:
        date = request_node(triad.tertiary, "GET", "/v1/status")[1]["server_time"]
        return datetime.fromisoformat(date).timestamp()

    triad.tertiary.clock_rate(100)
    began, first = time.monotonic(), server_s()
    wait_for(
        lambda: server_s() - first > time.monotonic() - began + 3, "the clock is seconds ahead"
    )
    triad.heal()
    healed, again = time.monotonic(), server_s()
    assert again > first
    assert server_s() - again <= time.monotonic() - healed + 0.01
