"""``wrong_version``: speak another version of the protocol."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Flag
from palserver.wire.codec import unsupported_version_error


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongVersion:
    """Speak another version of the protocol: refuse every request as ``unsupported-version``."""

    clients_only: Flag = False
    name: str = "wrong_version"

    def behavior(self) -> Behavior:
        """Refuse clients; without ``clients_only`` no peer message gets through."""
        refusal = unsupported_version_error("v1", supported="v2")
        return Behavior(answer=lambda _request, _status: refusal, is_isolated=not self.clients_only)
