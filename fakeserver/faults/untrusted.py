"""``untrusted``: show a certificate of an unknown authority."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class Untrusted:
    """Show a certificate of an unknown authority.

    For a triad with ``tls=True``.
    """

    name: str = "untrusted"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(is_trusted=False))
