"""``fail_at``: kill the process at a failpoint."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.failpoints import PLACES
from fakeserver.faults.settings import one_of


@dataclass(frozen=True, slots=True, kw_only=True)
class FailAt:
    """Crash the node at the failpoint ``place``. Use ``FakeNode.wait_down`` to wait for it.

    ``fakeserver.faults.failpoints.PLACES`` lists the failpoints, and
    docs/reference/fault-injection.md explains them.
    """

    place: Annotated[str, one_of(*PLACES)] = field(kw_only=False)
    name: str = "fail_at"

    def behavior(self) -> Behavior:
        """Enable the failpoint until the node restarts."""
        return Behavior(failpoint=(self.place, PLACES[self.place]), ends_with_process=True)
