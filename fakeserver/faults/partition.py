"""``partition``: cut the link to another node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Flag, one_of
from palserver.model.roles import ROLES, Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Partition:
    """Drop messages to (``outward``) and from (``inward``) ``peer``. Clients are unaffected."""

    peer: Annotated[str, one_of(*ROLES)]
    outward: Flag = True
    inward: Flag = True
    name: str = "partition"

    def behavior(self) -> Behavior:
        """Cut one or both directions."""
        peer = Role(self.peer)
        return Behavior(
            lost_to=peer if self.outward else None, lost_from=peer if self.inward else None
        )
