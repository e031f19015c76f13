"""When to ask a node again that did not answer."""

from __future__ import annotations

from collections.abc import Callable

from palclient.errors import ConfigError
from palclient.values import Value, as_float, replace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from tenacity.wait import wait_base

# No node is asked more often, however short a lease is.
LEAST_PROBE_S = 0.005
# A delay is drawn from 1.0 to 1.25 of itself.
JITTER = 0.25

# Uniform in [0, 1), like random.random.
RandomSource = Callable[[], float]


class RetryPolicy(Value):
    """How a client repeats a request that a node did not answer.

    Args:
        wait: A tenacity wait strategy without jitter of its own, which is added here. None waits
            exponentially longer, from ``probe_s`` to ``longest_s``.
        probe_s: The shortest delay between two attempts at one node, in seconds.
        stagger_s: How late an answer must be before the next node is asked, too, in seconds.
        longest_s: The longest delay without ``wait``: a triad that comes back is found within it.
    """

    wait: wait_base | None = None
    probe_s: float = 0.5
    stagger_s: float = 0.05
    longest_s: float = 2.0

    def __post_init__(self) -> None:
        for name in ("probe_s", "stagger_s", "longest_s"):
            seconds = as_float(getattr(self, name))
            object.__setattr__(self, name, float("nan") if seconds is None else seconds)
        if not (self.probe_s > 0 and self.stagger_s >= 0 and self.longest_s >= 0):
            raise ConfigError(
                f"probe_s must be positive, stagger_s and longest_s 0 or more, got {self!r}."
            )

    def delay_s(self, failures: int, random: RandomSource) -> float:
        """Return the delay before a node is asked again after ``failures`` (from 1) in a row."""
        if self.wait is None and (failures <= 1 or self.longest_s <= self.probe_s):
            base_s = self.probe_s
        else:
            try:
                base_s = _evaluate(
                    self.wait or _make_exponential(self.probe_s, self.longest_s), failures
                )
            except ModuleNotFoundError:  # the one-file tool has only the standard library (R9)
                base_s = self.longest_s
        return max(self.probe_s, base_s) * (1 + JITTER * random())

    def within(self, ttl_s: float) -> RetryPolicy:
        """Return the policy for renewals: steady, and quick enough to outlast a failover."""
        probe_s = max(LEAST_PROBE_S, min(self.probe_s, ttl_s / 24))
        return RetryPolicy(
            probe_s=probe_s, stagger_s=min(self.stagger_s, probe_s), longest_s=probe_s
        )

    def relaxed(self) -> RetryPolicy:
        """Return the policy for requests that no caller waits for: a busy master has time."""
        return replace(self, stagger_s=max(self.stagger_s, self.probe_s))


def _make_exponential(shortest_s: float, longest_s: float) -> wait_base:
    from tenacity import wait_exponential

    return wait_exponential(multiplier=shortest_s, max=longest_s)


def _evaluate(wait: wait_base, failures: int) -> float:
    from tenacity import RetryCallState

    # Wait strategies read the attempt's number only.
    state = RetryCallState(retry_object=None, fn=None, args=(), kwargs={})  # type: ignore[arg-type]
    state.attempt_number = failures
    return float(wait(state))
