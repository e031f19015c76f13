"""``replay``: simulate the replay of a recorded response."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class Replay:
    """Sign responses for an earlier request, as if they had been recorded and replayed.

    Requires a triad with ``signed=True``.
    """

    name: str = "replay"

    def behavior(self) -> Behavior:
        """Replace the request in the signed text."""
        return Behavior(signing=Signing(subject=b"an earlier request"))
