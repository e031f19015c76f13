"""``expire``: treat a feature's license as expired."""

from __future__ import annotations

from dataclasses import dataclass, field

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Text


@dataclass(frozen=True, slots=True, kw_only=True)
class Expire:
    """Deny new checkouts of ``feature`` as expired while this node is master.

    Existing leases are still renewed. ``FakeTriad.expire`` injects it on all three nodes.
    """

    feature: Text = field(kw_only=False)
    name: str = "expire"

    def behavior(self) -> Behavior:
        """Expire one feature."""
        return Behavior(expired=self.feature)
