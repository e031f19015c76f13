"""The delays before an unresponsive node is retried."""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from unittest.mock import Mock, patch

import pytest
import tenacity
from tenacity import wait_fixed, wait_incrementing

from palclient.core.failover.retry import MIN_RETRY_DELAY_S, RetryPolicy
from palclient.errors import ConfigError


def max_jitter() -> float:
    """Stand in for ``random.random``, always returning the upper bound."""
    return 1.0


def no_jitter() -> float:
    """Stand in for ``random.random``, always returning the lower bound."""
    return 0.0


def test_retry_delay_doubles_up_to_2_s() -> None:
    assert [RetryPolicy().delay_s(failures, no_jitter) for failures in range(1, 6)] == [
        0.5,
        1.0,
        2.0,
        2.0,
        2.0,
    ]
    assert RetryPolicy().delay_s(10_000, no_jitter) == 2.0


def test_jitter_lengthens_delay_by_up_to_25_percent() -> None:
    # Without jitter, the delays after one and three failures are 0.5 s and 2 s.
    assert RetryPolicy().delay_s(1, max_jitter) == 0.625
    assert RetryPolicy().delay_s(3, max_jitter) == 2.5


def test_tenacity_strategy_sets_delay_but_not_below_minimum() -> None:
    assert [
        RetryPolicy(wait=wait_incrementing(start=1, increment=2)).delay_s(failures, no_jitter)
        for failures in (1, 2, 3)
    ] == [1, 3, 5]
    assert RetryPolicy(wait=wait_fixed(0)).delay_s(7, no_jitter) == 0.5


@pytest.mark.parametrize(
    "ttl_s, probe_s",
    [(180.0, 0.5), (6.0, 0.25), (1.0, 1 / 24), (0.05, MIN_RETRY_DELAY_S), (0.0, MIN_RETRY_DELAY_S)],
)
def test_renewal_retry_delay_is_constant_and_scales_with_ttl(ttl_s: float, probe_s: float) -> None:
    """It is min(0.5 s, TTL / 24) with any wait strategy, so that a lease outlasts a failover."""
    policy = RetryPolicy(wait=wait_fixed(60)).within(ttl_s)
    assert [policy.delay_s(failures, no_jitter) for failures in (1, 2, 9)] == [probe_s] * 3
    assert policy.stagger_s <= policy.probe_s


def test_renewal_retry_never_becomes_busy_loop() -> None:
    assert RetryPolicy().within(ttl_s=0.0).delay_s(1, no_jitter) > 0


def test_policy_converts_any_numeric_type_to_float() -> None:
    """Multiplying a Decimal by a float would fail later, in a background thread."""
    policy = RetryPolicy(
        probe_s=Decimal("0.5"),  # type: ignore[arg-type]
        stagger_s=Fraction(1, 20),  # type: ignore[arg-type]
        longest_s=10**400,
    )
    assert policy.delay_s(1, no_jitter) == 0.5
    assert policy.stagger_s == 0.05
    assert policy.longest_s == float("inf")


@pytest.mark.parametrize(
    "options",
    [
        {"probe_s": 0.0},
        {"probe_s": -1.0},
        {"probe_s": float("nan")},
        {"stagger_s": -0.1},
        {"longest_s": -1.0},
        {"longest_s": float("nan")},
        {"probe_s": "1"},
        {"stagger_s": True},
    ],
)
def test_invalid_delay_option_is_rejected(options: dict[str, float]) -> None:
    with pytest.raises(ConfigError, match="probe_s must be positive"):
        RetryPolicy(**options)  # type: ignore[arg-type]  # wait is not among them


@pytest.mark.parametrize(
    "wait",
    [
        tenacity.wait_chain(wait_fixed(1), wait_fixed(3)),
        wait_fixed(1) + tenacity.wait_random(2, 2),
        tenacity.wait_exponential_jitter(exp_base=3, jitter=0),
        lambda state: state.seconds_since_start / 2,
        lambda state: 3 * isinstance(state.outcome.exception(), ConnectionError),
    ],
)
def test_wait_strategy_receives_attempt_number_outcome_and_elapsed_time(wait):
    """Each strategy computes 3 s from the retry state of a second failure after 6 s."""
    assert RetryPolicy(wait=wait).delay_s(2, no_jitter, elapsed_s=6) == pytest.approx(3)


@pytest.mark.parametrize(
    "wait",
    [
        2,
        "1",
        wait_fixed,
        tenacity.stop_after_attempt(3),
        tenacity.retry_always,
        tenacity.Retrying(),
    ],
)
def test_invalid_wait_strategy_is_rejected_immediately(wait):
    """Otherwise it would fail only during an outage."""
    with pytest.raises(ConfigError, match="wait must be a tenacity wait strategy"):
        RetryPolicy(wait=wait)


@pytest.mark.parametrize(
    "wait",
    [
        lambda state: state.outcome.result(),
        lambda state: state.outcome.exception().response,
        lambda state: state.args[0],
        lambda _: timedelta(seconds=1),
    ],
)
def test_failing_wait_strategy_raises_config_error(wait):
    with pytest.raises(ConfigError, match="failed after attempt 1"):
        RetryPolicy(wait=wait).delay_s(1, no_jitter)


@pytest.mark.parametrize("error_class", [ImportError, OSError])
def test_retry_delay_falls_back_to_maximum_if_tenacity_import_fails(error_class):
    """The application may run from a lost network share. The first delay needs no import."""
    policy = RetryPolicy(probe_s=1, longest_s=60)
    with patch("builtins.__import__", Mock(side_effect=error_class)):
        delays_s = [policy.delay_s(failures, no_jitter) for failures in (1, 2)]
    assert delays_s == [1, 60]


def test_zero_stagger_and_zero_maximum_delay_are_allowed():
    policy = RetryPolicy(probe_s=1, stagger_s=0, longest_s=0)
    assert policy.delay_s(failures=3, random=no_jitter) == 1


def test_elapsed_time_for_wait_strategy_defaults_to_zero():
    policy = RetryPolicy(wait=lambda state: 5 + state.seconds_since_start)
    assert policy.delay_s(failures=1, random=no_jitter) == 5
