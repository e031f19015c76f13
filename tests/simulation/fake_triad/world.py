"""A single-threaded simulation: virtual time and an unreliable network, drawn from one seed.

The network loses, duplicates, delays and reorders messages. Times are seconds of true time from 0;
simulated processes read them only through a clock of their own (``Clock``).
"""

from __future__ import annotations

import hashlib
import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

EVENT_LIMIT = 100_000  # a history has a few thousand
INSTANT_LIMIT = 5_000  # events without any time between them


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """A clock that starts at ``offset_s`` and runs ``rate`` times as fast as true time."""

    offset_s: float = 0.0
    rate: float = 1.0

    def local(self, true_s: float) -> float:
        """Return this clock's time at ``true_s``."""
        return self.offset_s + self.rate * true_s

    def true(self, local_s: float) -> float:
        """Return the true time at which this clock shows ``local_s``."""
        return (local_s - self.offset_s) / self.rate


@dataclass(slots=True, kw_only=True)
class Conditions:
    """How the network behaves; ``cut`` holds pairs (from, to), one direction each."""

    delay_s: tuple[float, float] = (0.001, 0.01)
    slow_share: float = 0.0  # share of messages, delayed by up to slow_s
    slow_s: float = 0.0
    loss: float = 0.0
    double: float = 0.0
    cut: set[tuple[str, str]] = field(default_factory=set)


class World:
    """The event queue, the random numbers, the network and the trace."""

    def __init__(self, seed: int, *, keeps_trace: bool = False) -> None:
        self.now = 0.0
        self.rng = random.Random(seed)
        self.conditions = Conditions()
        self.events = 0
        self.trace: list[str] | None = [] if keeps_trace else None
        self._agenda: list[tuple[float, int, Callable[[], object]]] = []
        self._order = 0
        self._trace: list[str] = []

    # --- time ---

    def at(self, when: float, action: Callable[[], object]) -> None:
        """Run the action at ``when``, or at once if that has passed.

        Actions due at the same instant run in the order in which they were scheduled.
        """
        self._order += 1
        heapq.heappush(self._agenda, (max(self.now, when), self._order, action))

    def after(self, delay_s: float, action: Callable[[], object]) -> None:
        """Run the action ``delay_s`` from now."""
        self.at(self.now + delay_s, action)

    def run_until(self, end: float) -> None:
        """Run all actions that are due before ``end``."""
        agenda, take = self._agenda, heapq.heappop
        limit = min(EVENT_LIMIT, self.events + INSTANT_LIMIT)
        while agenda and agenda[0][0] <= end:
            if agenda[0][0] > self.now:
                limit = min(EVENT_LIMIT, self.events + INSTANT_LIMIT)
            self.now, _, action = take(agenda)
            self.events += 1
            if self.events > limit:
                raise AssertionError(f"more than {limit} events by {self.now:.3f} s: endless loop")
            action()
        self.now = end

    # --- the network ---

    def send(self, source: str, target: str, deliver: Callable[[], None]) -> bool:
        """Deliver a message from one place to another, or lose it; return whether it is sent."""
        conditions, rng = self.conditions, self.rng
        if (conditions.cut and (source, target) in conditions.cut) or (
            conditions.loss and rng.random() < conditions.loss
        ):
            return False
        self._order += 1
        heapq.heappush(self._agenda, (self.now + self._delay_s(), self._order, deliver))
        if conditions.double and rng.random() < conditions.double:
            self.after(self._delay_s(), deliver)
        return True

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether messages in this direction are lost."""
        return (source, target) in self.conditions.cut

    def _delay_s(self) -> float:
        conditions, rng = self.conditions, self.rng
        low, high = conditions.delay_s
        delay_s = low + (high - low) * rng.random()
        if conditions.slow_share and rng.random() < conditions.slow_share:
            delay_s += conditions.slow_s * rng.random()
        return delay_s

    # --- the trace ---

    def record(self, who: str, what: str) -> None:
        """Add an entry to the trace's hash, and to the trace itself where it is kept."""
        line = f"{self.now:9.4f}  {who:<10} {what}"
        self._trace.append(line)
        if self.trace is not None:
            self.trace.append(line)

    @property
    def trace_hash(self) -> str:
        """Return a hash that is equal for two runs of one seed."""
        return hashlib.blake2b("".join(self._trace).encode(), digest_size=16).hexdigest()
