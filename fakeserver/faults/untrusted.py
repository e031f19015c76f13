"""``untrusted``: present a TLS certificate from an unknown CA."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class Untrusted:
    """Present a certificate from an unknown CA.

    Requires a triad with ``tls=True``.
    """

    name: str = "untrusted"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(is_trusted=False))
