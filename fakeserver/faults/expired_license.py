"""``expired_license``: grant seats under an expired license."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpiredLicense:
    """Grant seats under an expired license.

    Requires a triad with ``signed=True``.
    """

    name: str = "expired_license"

    def behavior(self) -> Behavior:
        """Replace the license."""
        return Behavior(signing=Signing(license_expiry="1-jan-2020"))
