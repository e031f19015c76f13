"""``other_name``: present a TLS certificate for another host."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherName:
    """Present a certificate for another host.

    Requires a triad with ``tls=True``.
    """

    name: str = "other_name"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(host="other.example"))
