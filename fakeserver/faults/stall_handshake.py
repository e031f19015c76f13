"""``stall_handshake``: accept connections, and never answer the first message of the handshake."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class StallHandshake:
    """Accept connections, and never answer the first message of the handshake.

    For a triad with ``tls=True``.
    """

    name: str = "stall_handshake"

    def behavior(self) -> Behavior:
        """Omit TLS, and lose all replies to clients."""
        return Behavior(tls=Tls(is_enabled=False), is_silent=True)
