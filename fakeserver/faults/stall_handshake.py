"""``stall_handshake``: make TLS handshakes hang."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class StallHandshake:
    """Accept connections, but never respond to the TLS handshake.

    Requires a triad with ``tls=True``.
    """

    name: str = "stall_handshake"

    def behavior(self) -> Behavior:
        """Disable TLS, and drop all responses to clients."""
        return Behavior(tls=Tls(is_enabled=False), is_silent=True)
