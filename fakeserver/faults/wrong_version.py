"""``wrong_version``: simulate an incompatible protocol version."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Flag
from palserver.wire.codec import unsupported_version_error


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongVersion:
    """Reject every request with ``unsupported-version``, as an incompatible server would."""

    clients_only: Flag = False
    name: str = "wrong_version"

    def behavior(self) -> Behavior:
        """Reject client requests, and block peer messages unless ``clients_only`` is set."""
        error = unsupported_version_error("v1", supported="v2")
        return Behavior(answer=lambda _request, _status: error, is_isolated=not self.clients_only)
