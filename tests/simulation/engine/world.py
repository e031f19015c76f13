"""A single-threaded simulation: virtual time and an unreliable network, drawn from one seed.

The network loses, duplicates, delays and reorders messages. Times are seconds of true time from 0;
simulated processes read them only through a clock of their own (``DriftingClock``).
"""

from __future__ import annotations

import hashlib
import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

MAX_EVENTS = 100_000  # a history has a few thousand
MAX_EVENTS_PER_INSTANT = 5_000  # events without any time between them


@dataclass(frozen=True, slots=True, kw_only=True)
class DriftingClock:
    """A clock that starts at ``offset_s`` and runs ``rate`` times as fast as true time."""

    offset_s: float = 0.0
    rate: float = 1.0

    def to_local(self, true_s: float) -> float:
        """Return this clock's time at ``true_s``."""
        return self.offset_s + self.rate * true_s

    def to_true(self, local_s: float) -> float:
        """Return the true time at which this clock shows ``local_s``."""
        return (local_s - self.offset_s) / self.rate


@dataclass(slots=True, kw_only=True)
class NetworkConditions:
    """How the network behaves; ``cut_links`` holds pairs (from, to), one direction each."""

    delay_s: tuple[float, float] = (0.001, 0.01)
    slow_rate: float = 0.0  # share of messages, delayed by up to slow_s
    slow_s: float = 0.0
    loss_rate: float = 0.0
    duplicate_rate: float = 0.0
    cut_links: set[tuple[str, str]] = field(default_factory=set)


class DiscreteEventSimulator:
    """The event queue, the random numbers, the network and the trace."""

    def __init__(self, seed: int, *, keep_trace: bool = False) -> None:
        self.now = 0.0
        self.rng = random.Random(seed)
        self.network = NetworkConditions()
        self.events = 0
        self.trace: list[str] | None = [] if keep_trace else None
        self._queue: list[tuple[float, int, Callable[[], object]]] = []
        self._order = 0
        self._trace: list[str] = []

    # --- time ---

    def at(self, when: float, action: Callable[[], object]) -> None:
        """Run the action at ``when``, or immediately if that has passed.

        Actions due at the same instant run in the order in which they were scheduled.
        """
        self._order += 1
        heapq.heappush(self._queue, (max(self.now, when), self._order, action))

    def after(self, delay_s: float, action: Callable[[], object]) -> None:
        """Run the action ``delay_s`` from now."""
        self.at(self.now + delay_s, action)

    def advance(self, seconds: float) -> None:
        """Advance virtual time, running the actions that become due."""
        self.run_until(self.now + seconds)

    def run_until(self, end: float) -> None:
        """Run all actions that are due by ``end``, in order of time.

        To detect endless loops, fail after too many actions in total or at a single instant.
        """
        # A heap of (due time, insertion order, action).
        queue = self._queue
        pop = heapq.heappop
        limit = min(MAX_EVENTS, self.events + MAX_EVENTS_PER_INSTANT)
        while queue and queue[0][0] <= end:
            if queue[0][0] > self.now:
                # Time advances, so the allowance for one instant starts again.
                limit = min(MAX_EVENTS, self.events + MAX_EVENTS_PER_INSTANT)
            self.now, _, action = pop(queue)
            self.events += 1
            if self.events > limit:
                raise AssertionError(f"more than {limit} events by {self.now:.3f} s: endless loop")
            action()
        self.now = end

    # --- the network ---

    def send(self, source: str, target: str, deliver: Callable[[], None]) -> bool:
        """Deliver a message from one place to another, or lose it; return whether it is sent."""
        network = self.network
        rng = self.rng
        if (network.cut_links and (source, target) in network.cut_links) or (
            network.loss_rate and rng.random() < network.loss_rate
        ):
            return False
        self._order += 1
        heapq.heappush(self._queue, (self.now + self._delay_s(), self._order, deliver))
        if network.duplicate_rate and rng.random() < network.duplicate_rate:
            self.after(self._delay_s(), deliver)
        return True

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether messages in this direction are lost."""
        return (source, target) in self.network.cut_links

    def _delay_s(self) -> float:
        network = self.network
        rng = self.rng
        low, high = network.delay_s
        delay_s = low + (high - low) * rng.random()
        if network.slow_rate and rng.random() < network.slow_rate:
            delay_s += network.slow_s * rng.random()
        return delay_s

    # --- the trace ---

    def record(self, actor: str, message: str) -> None:
        """Add a line to the trace hash, and to the printable trace if that is enabled."""
        line = f"{self.now:9.4f}  {actor:<10} {message}"
        self._trace.append(line)
        if self.trace is not None:
            self.trace.append(line)

    @property
    def trace_hash(self) -> str:
        """Return a hash that is equal for two runs of one seed."""
        return hashlib.blake2b("".join(self._trace).encode(), digest_size=16).hexdigest()
