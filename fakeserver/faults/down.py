"""``down``: close the port."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, PortState


@dataclass(frozen=True, slots=True, kw_only=True)
class Down:
    """Refuse new connections and reset existing ones. The process keeps running."""

    name: str = "down"

    def behavior(self) -> Behavior:
        """Close the port and block peer messages."""
        return Behavior(port=PortState.CLOSED, is_isolated=True)
