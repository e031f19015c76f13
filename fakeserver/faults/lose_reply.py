"""``lose_reply``: execute requests without a reply."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import COUNT_LIMIT, Flag, integer
from palserver.model.requests import Request, Status, Usage


@dataclass(frozen=True, slots=True, kw_only=True)
class LoseReply:
    """Execute the next ``n`` requests that change something, and do not answer them.

    Messages from other nodes are counted separately from clients' requests.
    """

    n: Annotated[int, integer(1, COUNT_LIMIT)] = field(default=1, kw_only=False)
    clients_only: Flag = False
    name: str = "lose_reply"

    def behavior(self) -> Behavior:
        """Count requests of clients and peers separately, until the process ends."""
        is_lost = _countdown(self.n)

        def loses(request: Request) -> bool:
            return not isinstance(request, Status | Usage) and is_lost()

        return Behavior(
            loses_reply=loses,
            loses_peer_reply=None if self.clients_only else _countdown(self.n),
            ends_with_process=True,
        )


def _countdown(count: int) -> Callable[[], bool]:
    """Return a function that returns True for its first ``count`` calls."""
    left = iter(range(count))
    return lambda: next(left, None) is not None
