"""``slicer``: send replies byte by byte."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import SECONDS_LIMIT, Flag, number


@dataclass(frozen=True, slots=True, kw_only=True)
class Slicer:
    """Send one byte of a reply every ``interval_s`` seconds."""

    interval_s: Annotated[float, number(0, SECONDS_LIMIT, includes_low=False)] = field(
        default=0.05, kw_only=False
    )
    clients_only: Flag = False
    name: str = "slicer"

    def behavior(self) -> Behavior:
        """Slice replies; without ``clients_only`` no peer message gets through."""
        return Behavior(
            deliver=lambda delivery: replace(delivery, interval_s=self.interval_s),
            is_isolated=not self.clients_only,
        )
