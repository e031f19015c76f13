"""``fill``: take all free seats."""

from __future__ import annotations

from dataclasses import dataclass, field

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Text


@dataclass(frozen=True, slots=True, kw_only=True)
class Fill:
    """Take and keep all free seats of ``feature`` while this node is master.

    ``id`` is the checkout ID. With the same ID on all nodes, the seats stay taken after a failover:
    see ``FakeTriad.fill``.
    """

    feature: Text = field(kw_only=False)
    id: Text = ""
    name: str = "fill"

    def behavior(self) -> Behavior:
        """Let a synthetic holder take the seats."""
        return Behavior(filled=(self.feature, self.id))
