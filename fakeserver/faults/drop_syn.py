"""``drop_syn``: make connection attempts hang."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, PortState


@dataclass(frozen=True, slots=True, kw_only=True)
class DropSyn:
    """Drop incoming SYNs, so that connecting never completes; existing connections stall.

    Linux only. Raises NotImplementedError on other platforms.
    """

    name: str = "drop_syn"

    def behavior(self) -> Behavior:
        """Ignore connections and requests, and block peer messages."""
        return Behavior(port=PortState.UNANSWERED, is_silent=True, is_isolated=True)
