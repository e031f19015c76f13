"""``timeout``: accept connections but never respond."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Flag


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeout:
    """Read requests, but never process them or respond."""

    clients_only: Flag = False
    name: str = "timeout"

    def behavior(self) -> Behavior:
        """Ignore clients, and block peer messages unless ``clients_only`` is set."""
        return Behavior(is_silent=True, is_isolated=not self.clients_only)
