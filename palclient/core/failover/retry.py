"""The policy for retrying a node that did not respond."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from palclient.errors import ConfigError
from palclient.values import as_float, quoted

# tenacity is imported lazily. It would account for a tenth of the startup time of an application
# with a node-locked license, which never retries a request.
if TYPE_CHECKING:
    from tenacity import RetryCallState
else:
    RetryCallState = Any

# The lower bound on the retry delay, however short the TTL.
MIN_RETRY_DELAY_S = 0.005
# Each delay is extended by a random fraction of up to this much.
JITTER = 0.25

# What a custom wait strategy may raise if it does not expect a ConnectionError, or does not return
# a number.
STRATEGY_ERRORS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ConnectionError,
    LookupError,
    RuntimeError,
    StopIteration,
    TypeError,
    ValueError,
)

# Uniform in [0, 1), like random.random.
RandomSource = Callable[[], float]


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """How a client retries a request when a node does not respond.

    Args:
        wait: A tenacity wait strategy or function that gives the delay before retrying a node.
            Jitter is added. With None, the delay doubles from ``probe_s`` up to ``longest_s``.
        probe_s: The minimum delay between attempts on the same node, in seconds.
        stagger_s: How long to wait for a node's response before also trying the next node, in
            seconds.
        longest_s: The maximum delay between attempts on the same node if ``wait`` is None, in
            seconds.
    """

    wait: Callable[[RetryCallState], float] | None = None
    probe_s: float = 0.5
    stagger_s: float = 0.05
    longest_s: float = 2.0

    def __post_init__(self) -> None:
        """Convert the durations to floats and validate the arguments."""
        for name in ("probe_s", "stagger_s", "longest_s"):
            seconds = as_float(getattr(self, name))
            # A non-numeric value becomes NaN, which fails the range check below.
            object.__setattr__(self, name, float("nan") if seconds is None else seconds)
        if not (self.probe_s > 0 and self.stagger_s >= 0 and self.longest_s >= 0):
            raise ConfigError(
                "probe_s must be positive, and stagger_s and longest_s must not be negative;"
                f" got {self!r}."
            )
        if self.wait and not _is_wait_strategy(self.wait):
            raise ConfigError(
                f"wait must be a tenacity wait strategy, got {quoted(self.wait)}.",
                advice=(
                    "For example, pass wait=tenacity.wait_fixed(1). Use the timeout argument to"
                    " control when retries stop."
                ),
            )

    def delay_s(self, failures: int, random: RandomSource, *, elapsed_s: float = 0.0) -> float:
        """Return the seconds to wait before retrying a node that has failed ``failures`` times.

        ``random`` is a function like ``random.random``, which supplies the jitter. ``elapsed_s`` is
        the time since the request began. Raises ConfigError if the ``wait`` strategy raises an
        error.
        """
        min_delay_s = self.probe_s
        max_delay_s = self.longest_s
        # The default backoff starts at the minimum delay, which needs no tenacity.
        if self.wait is None and (failures <= 1 or max_delay_s <= min_delay_s):
            base_s = min_delay_s
        else:
            try:
                from tenacity import wait_exponential
            except (ImportError, OSError):
                # The import can fail on a lost network share. Fall back to the maximum delay.
                return max_delay_s
            wait = self.wait or wait_exponential(multiplier=min_delay_s, max=max_delay_s)
            base_s = _call_wait_strategy(wait, failures, elapsed_s)
        return max(min_delay_s, base_s) * (1 + JITTER * random())

    def within(self, ttl_s: float) -> RetryPolicy:
        """Return the retry policy for renewing leases with a TTL of ``ttl_s`` seconds.

        The delay between attempts is constant, and at most 1/24 of the TTL, so that after a
        failover the client finds the new master before its leases expire.
        """
        probe_s = max(MIN_RETRY_DELAY_S, min(self.probe_s, ttl_s / 24))
        return RetryPolicy(
            probe_s=probe_s, stagger_s=min(self.stagger_s, probe_s), longest_s=probe_s
        )

    def relaxed(self) -> RetryPolicy:
        """Return the policy for background requests, which gives a busy master more time.

        The client waits at least ``probe_s`` seconds for the master before it also tries other
        nodes.
        """
        return replace(self, stagger_s=max(self.stagger_s, self.probe_s))


def _is_wait_strategy(wait: object) -> bool:
    from tenacity import BaseRetrying, retry_base
    from tenacity.stop import stop_base

    return callable(wait) and not isinstance(wait, type | stop_base | retry_base | BaseRetrying)


def _call_wait_strategy(
    wait: Callable[[RetryCallState], float], failures: int, elapsed_s: float
) -> float:
    """Return the delay in seconds that a tenacity wait strategy gives after ``failures`` attempts.

    The strategy receives a synthetic retry state, in which the last attempt raised ConnectionError
    and the first started ``elapsed_s`` seconds ago. Raises ConfigError if the strategy fails.
    """
    from tenacity import RetryCallState, Retrying

    state = RetryCallState(Retrying(wait=wait), fn=None, args=(), kwargs={})
    state.attempt_number = failures
    state.set_exception((ConnectionError, ConnectionError("a license server did not answer"), None))
    state.start_time = (state.outcome_timestamp or 0.0) - elapsed_s
    try:
        return float(wait(state))
    except STRATEGY_ERRORS as error:
        raise ConfigError(
            f"The wait strategy {quoted(wait)} failed after attempt {failures}: {error!r}.",
            advice="It must accept a ConnectionError as the outcome and return a delay in seconds.",
        ) from error
