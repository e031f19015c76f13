"""``plain``: serve HTTP without TLS."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class Plain:
    """Serve HTTP without TLS.

    Requires a triad with ``tls=True``.
    """

    name: str = "plain"

    def behavior(self) -> Behavior:
        """Disable TLS."""
        return Behavior(tls=Tls(is_enabled=False))
