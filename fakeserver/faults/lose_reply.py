"""``lose_reply``: process requests but drop the responses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import COUNT_LIMIT, Flag, integer
from palserver.model.requests import Request, Status, Usage


@dataclass(frozen=True, slots=True, kw_only=True)
class LoseReply:
    """Process the next ``n`` write requests, but drop their responses.

    Peer messages are counted separately from client requests.
    """

    n: Annotated[int, integer(1, COUNT_LIMIT)] = field(default=1, kw_only=False)
    clients_only: Flag = False
    name: str = "lose_reply"

    def behavior(self) -> Behavior:
        """Drop the responses to the next ``n`` client writes and, optionally, peer messages."""
        consume_drop = _countdown(self.n)

        def should_drop(request: Request) -> bool:
            return not isinstance(request, Status | Usage) and consume_drop()

        return Behavior(
            loses_reply=should_drop,
            loses_peer_reply=None if self.clients_only else _countdown(self.n),
            ends_with_process=True,  # A restart would reset the counters, so clear the fault.
        )


def _countdown(count: int) -> Callable[[], bool]:
    """Return a function that returns True for its first ``count`` calls."""
    remaining = iter(range(count))
    return lambda: next(remaining, None) is not None
