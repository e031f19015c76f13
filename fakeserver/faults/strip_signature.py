"""``strip_signature``: send unsigned responses."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class StripSignature:
    """Send responses without a signature.

    Requires a triad with ``signed=True``.
    """

    name: str = "strip_signature"

    def behavior(self) -> Behavior:
        """Omit the signature header."""
        return Behavior(signing=Signing(is_enabled=False))
