"""The delays before a node that did not answer is asked again."""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import pytest
import tenacity
from tenacity import wait_fixed, wait_incrementing

from palclient.core.retry import MIN_RETRY_DELAY_S, RetryPolicy
from palclient.errors import ConfigError


def highest() -> float:
    """Draw the highest value."""
    return 1.0


def steady() -> float:
    """Draw the lowest value."""
    return 0.0


def test_delays_double_from_the_probe_to_the_longest() -> None:
    """Backoff applies while no node answers."""
    assert [RetryPolicy().delay_s(failures, steady) for failures in range(1, 6)] == [
        0.5,
        1.0,
        2.0,
        2.0,
        2.0,
    ]
    assert RetryPolicy().delay_s(10_000, steady) == 2.0


def test_a_delay_is_lengthened_at_random_and_never_shortened() -> None:
    """Jitter; probes at most every 0.5 s per node."""
    assert RetryPolicy().delay_s(1, highest) == 0.625
    assert RetryPolicy().delay_s(3, highest) == 2.5


def test_a_wait_strategy_of_tenacity_rules_the_delays_but_not_below_the_probe() -> None:
    """api.md: ``RetryPolicy(wait=...)``."""
    assert [
        RetryPolicy(wait=wait_incrementing(start=1, increment=2)).delay_s(failures, steady)
        for failures in (1, 2, 3)
    ] == [1, 3, 5]
    assert RetryPolicy(wait=wait_fixed(0)).delay_s(7, steady) == 0.5


@pytest.mark.parametrize(
    "ttl_s, probe_s",
    [(180.0, 0.5), (6.0, 0.25), (1.0, 1 / 24), (0.05, MIN_RETRY_DELAY_S), (0.0, MIN_RETRY_DELAY_S)],
)
def test_renewals_probe_steadily_and_so_often_that_a_failover_fits_into_the_lease(
    ttl_s: float, probe_s: float
) -> None:
    """P = min(0.5 s, ttl/24)."""
    policy = RetryPolicy(wait=wait_fixed(60)).within(ttl_s)
    assert [policy.delay_s(failures, steady) for failures in (1, 2, 9)] == [probe_s] * 3
    assert policy.stagger_s <= policy.probe_s


def test_numbers_of_any_type_are_accepted() -> None:
    """Decimal and float cannot be multiplied, and that would fail in a thread."""
    policy = RetryPolicy(
        probe_s=Decimal("0.5"),  # type: ignore[arg-type]
        stagger_s=Fraction(1, 20),  # type: ignore[arg-type]
        longest_s=10**400,
    )
    assert policy.delay_s(1, steady) == 0.5
    assert policy.stagger_s == 0.05
    assert policy.longest_s == float("inf")


@pytest.mark.parametrize(
    "policy",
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
def test_a_policy_without_a_minimum_delay_is_refused(policy: dict[str, float]) -> None:
    """api.md: invalid arguments raise ConfigError."""
    with pytest.raises(ConfigError, match="probe_s must be positive"):
        RetryPolicy(**policy)  # type: ignore[arg-type]  # wait is not among them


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
def test_a_strategy_sees_the_attempt_its_outcome_and_the_time(wait):
    """``wait_exception`` and functions of users read more than the number of the attempt."""
    assert RetryPolicy(wait=wait).delay_s(2, steady, elapsed_s=6) == pytest.approx(3)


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
def test_what_is_no_wait_strategy_is_refused_at_once(wait):
    """It would fail only during an outage."""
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
def test_a_strategy_that_gives_no_delay_is_a_config_error(wait):
    """Callers catch PalError."""
    with pytest.raises(ConfigError, match="failed after attempt 1"):
        RetryPolicy(wait=wait).delay_s(1, steady)
