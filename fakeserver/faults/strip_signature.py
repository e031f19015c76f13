"""``strip_signature``: send replies without their signature."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class StripSignature:
    """Send replies without their signature.

    For a triad with ``signed=True``.
    """

    name: str = "strip_signature"

    def behavior(self) -> Behavior:
        """Omit the header."""
        return Behavior(signing=Signing(is_enabled=False))
