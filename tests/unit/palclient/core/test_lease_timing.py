"""Times derived from a lease's TTL: its expiry and its request timeouts."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.failover.retry import RetryPolicy
from palclient.core.lease_timing import (
    attempt_timeout_s,
    base_attempt_timeout_s,
    renewal_due_at,
    valid_until,
)
from palclient.core.ttl_check import min_safe_ttl_s
from tests.support.core_factories import make_lease_record


@pytest.mark.parametrize(
    "ttl_s, waited_s, valid_for_s",
    [(180.0, 0.0, 176.15), (180.0, 10.0, 185.95), (6.0, 0.0, 5.63), (1.0, 0.0, 0.93)],
)
def test_lease_is_valid_for_ttl_minus_safety_margins(
    ttl_s: float, waited_s: float, valid_for_s: float
) -> None:
    """A lease requested at time 100 lasts 0.98 * (waited_s + ttl_s) - min(0.25, ttl_s / 20)."""
    assert valid_until(100.0, ttl_s, waited_s) == pytest.approx(100.0 + valid_for_s)
    assert make_lease_record(ttl_s=ttl_s, waited_s=waited_s).valid_until == pytest.approx(
        100.0 + valid_for_s
    )


@given(st.floats(0, 1e6), st.floats(0.05, 86400), st.floats(0, 30), st.floats(0.98, 1.02))
def test_lease_expires_within_ttl_despite_2_percent_clock_drift(
    sent_at: float, ttl_s: float, waited_s: float, clock_rate: float
) -> None:
    """The client must stop using a seat before the server can grant it to someone else."""
    valid_for_s = valid_until(sent_at, ttl_s, waited_s) - sent_at
    assert valid_for_s / 0.98 <= (waited_s + ttl_s) * 1.0000001
    assert valid_for_s / clock_rate <= (waited_s + ttl_s) * 1.0000001


@pytest.mark.parametrize("ttl_s, expected", [(6.0, 0.5), (60.0, 5.0), (180.0, 5.0)])
def test_attempt_timeout_is_twelfth_of_ttl_up_to_5_s(ttl_s: float, expected: float) -> None:
    assert base_attempt_timeout_s(ttl_s) == attempt_timeout_s(ttl_s) == expected


@pytest.mark.parametrize(
    "ttl_s, expected",
    [
        (None, [1.3, 3.0, 5.0, 5.0]),
        (3.0, [0.25, 1.25, 1.25, 1.25]),
        (6.0, [0.5, 1.3, 1.5, 2.0]),
        (12.0, [1.3, 2.0, 3.0, 4.0]),
        (48.0, [4.0, 5.0, 5.0, 5.0]),
    ],
)
def test_attempt_timeout_grows_with_consecutive_failures(
    ttl_s: float | None, expected: list[float]
) -> None:
    """Otherwise a node on a slow network would never respond in time.

    No timeout is exactly 1 s, which is when TCP retransmits a lost SYN.
    """
    assert [attempt_timeout_s(ttl_s, failures) for failures in (0, 1, 2, 10_000)] == expected


@pytest.mark.parametrize("ttl_s, expected", [(None, 2.8), (3.0, 1.25), (6.0, 1.5), (60.0, 5.0)])
def test_attempt_timeout_allows_for_measured_round_trip(
    ttl_s: float | None, expected: float
) -> None:
    """The timeout covers one round trip to connect and one for the request, if the TTL allows."""
    assert attempt_timeout_s(ttl_s, round_trip_s=0.6) == pytest.approx(expected)


@pytest.mark.parametrize("failover_s", [0.4, 2.0, 30.0, 79.0, 110.0])
def test_lease_with_minimum_safe_ttl_outlasts_failover(failover_s: float) -> None:
    """In the worst case, the master fails just as the latest possible renewal is sent."""
    ttl_s = min_safe_ttl_s(failover_s)
    failed_at = renewal_due_at(confirmed_at=0.0, ttl_s=ttl_s, jitter=1.0)
    max_retry_delay_s = RetryPolicy().within(ttl_s).delay_s(failures=1, random=lambda: 1.0)

    # Allow for one timeout at the old master, and one retry at each of the other two nodes.
    renewed_at = failed_at + failover_s + attempt_timeout_s(ttl_s) + 2 * max_retry_delay_s

    assert renewed_at < valid_until(sent_at=0.0, ttl_s=ttl_s, waited_s=0.0)
