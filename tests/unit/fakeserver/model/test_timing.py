"""Failover times, and the TTLs that they require (T10)."""

from __future__ import annotations

import pytest

from fakeserver.model.timing import check_ttl, default_ttl_s
from palserver.model.timing import failover_s


@pytest.mark.parametrize("heartbeat_s, expected_s", [(20.0, 79.0), (0.1, 0.395)])
def test_default_failover_time_is_just_under_four_heartbeats(
    heartbeat_s: float, expected_s: float
) -> None:
    assert failover_s(heartbeat_s) == pytest.approx(expected_s)


@pytest.mark.parametrize("heartbeat_s", [0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 20.0, 120.0])
def test_default_ttl_is_shortest_valid_ttl(heartbeat_s: float) -> None:
    ttl_s = default_ttl_s(heartbeat_s)
    check_ttl(ttl_s, heartbeat_s)
    with pytest.raises(ValueError, match="too short"):
        check_ttl(ttl_s - 0.001, heartbeat_s)


def test_default_ttl_grows_with_heartbeat_interval() -> None:
    """Leases must outlast a failover, which takes 79 s and 0.395 s for these intervals."""
    assert default_ttl_s(20.0) == pytest.approx(133, abs=0.2)
    assert default_ttl_s(0.1) == 0.998


def test_short_ttl_error_shows_timings_and_minimum() -> None:
    with pytest.raises(
        ValueError,
        match=r"ttl_s=0.5 is too short for heartbeat_s=0.1: .* 0.323 s .*0.395 s.* ttl_s=0.998",
    ):
        check_ttl(0.5, 0.1)
