"""``slicer``: send responses one byte at a time."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import SECONDS_LIMIT, Flag, number


@dataclass(frozen=True, slots=True, kw_only=True)
class Slicer:
    """Send one byte of a response every ``interval_s`` seconds."""

    interval_s: Annotated[float, number(0, SECONDS_LIMIT, includes_low=False)] = field(
        default=0.05, kw_only=False
    )
    clients_only: Flag = False
    name: str = "slicer"

    def behavior(self) -> Behavior:
        """Slow down responses, and block peer messages unless ``clients_only`` is set."""
        return Behavior(
            deliver=lambda delivery: replace(delivery, interval_s=self.interval_s),
            is_isolated=not self.clients_only,
        )
