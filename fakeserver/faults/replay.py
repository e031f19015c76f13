"""``replay``: sign replies for an earlier request, like a recorded reply."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class Replay:
    """Sign replies for an earlier request, like a recorded reply.

    For a triad with ``signed=True``.
    """

    name: str = "replay"

    def behavior(self) -> Behavior:
        """Replace the request in the signed text."""
        return Behavior(signing=Signing(subject=b"an earlier request"))
