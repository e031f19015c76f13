"""The times that follow from a ttl: how long a lease is valid, and how long an attempt lasts."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.lease_timing import attempt_timeout_s, base_attempt_timeout_s, valid_until
from palclient.core.retry import RetryPolicy
from tests.support.core_factories import make_lease_record


@pytest.mark.parametrize(
    "ttl_s, waited_s, after_s",
    [(180.0, 0.0, 176.15), (180.0, 10.0, 185.95), (6.0, 0.0, 5.63), (1.0, 0.0, 0.93)],
)
def test_a_lease_is_valid_for_its_ttl_less_the_margins(
    ttl_s: float, waited_s: float, after_s: float
) -> None:
    """t_sent + 0.98 * (waited_s + ttl_s) - guard, guard = min(0.25 s, ttl/20)."""
    assert valid_until(100.0, ttl_s, waited_s) == pytest.approx(100.0 + after_s)
    assert make_lease_record(ttl_s=ttl_s, waited_s=waited_s).valid_until == pytest.approx(
        100.0 + after_s
    )


@given(st.floats(0, 1e6), st.floats(0.05, 86400), st.floats(0, 30), st.floats(0.98, 1.02))
def test_clock_errors_of_two_percent_do_not_make_seats_overlap(
    sent_at: float, ttl_s: float, waited_s: float, rate: float
) -> None:
    """G1: the server frees a seat 2 % late."""
    believed_s = valid_until(sent_at, ttl_s, waited_s) - sent_at
    assert believed_s / 0.98 <= (waited_s + ttl_s) * 1.0000001
    assert believed_s / rate <= (waited_s + ttl_s) * 1.0000001


@pytest.mark.parametrize("ttl_s, expected", [(6.0, 0.5), (60.0, 5.0), (180.0, 5.0)])
def test_an_attempt_lasts_a_twelfth_of_the_ttl_and_five_seconds_at_most(
    ttl_s: float, expected: float
) -> None:
    """T = min(5 s, ttl/12)."""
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
def test_an_attempt_that_was_too_short_is_followed_by_longer_ones(
    ttl_s: float | None, expected: list[float]
) -> None:
    """Otherwise a node on a slow network never answers in time; none ends as a SYN is repeated."""
    assert [attempt_timeout_s(ttl_s, failures) for failures in (0, 1, 2, 10_000)] == expected


@pytest.mark.parametrize("ttl_s, expected", [(None, 2.8), (3.0, 1.25), (6.0, 1.5), (60.0, 5.0)])
def test_an_attempt_lasts_as_long_as_the_measured_path_needs_within_the_ttl(
    ttl_s: float | None, expected: float
) -> None:
    """Connecting and asking take a round trip of 0.6 s each."""
    assert attempt_timeout_s(ttl_s, round_trip_s=0.6) == pytest.approx(expected)


@pytest.mark.parametrize("ttl_s", [1.0, 6.0, 60.0, 133.0, 180.0])
def test_a_failover_that_fits_the_numbers_ends_before_the_lease_does(ttl_s: float) -> None:
    """0.646 * ttl >= E + T + 2P + spread leaves time for a renewal in a failover."""
    left_s = 0.98 * ttl_s - min(0.25, ttl_s / 20) - ttl_s / 3
    probe_s = RetryPolicy().within(ttl_s).probe_s
    failover_s = 0.646 * ttl_s - base_attempt_timeout_s(ttl_s) - 2 * probe_s - min(1.0, ttl_s / 12)
    assert failover_s > 0
    assert failover_s + base_attempt_timeout_s(ttl_s) + 2 * probe_s * 1.25 <= left_s + 0.06 * ttl_s
