"""``clock_rate``: run the clock too fast or too slow."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import number

# At higher rates, a node could not keep up with its own heartbeats.
MAX_RATE = 100.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockRate:
    """Run the node's clock ``rate`` times as fast.

    The triad's guarantees hold only for rates from 0.98 to 1.02.
    """

    rate: Annotated[float, number(0, MAX_RATE, includes_low=False)] = field(kw_only=False)
    name: str = "clock_rate"

    def behavior(self) -> Behavior:
        """Scale the clock speed."""
        return Behavior(clock_rate=self.rate)
