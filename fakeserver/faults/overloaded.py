"""``overloaded``: reject requests as if the node were at capacity."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated

from fakeserver.faults.behavior import Behavior
from fakeserver.faults.settings import Flag, Seconds, one_of
from fakeserver.model.events import Answer
from fakeserver.node.inactive import extract_node_info
from palserver.model.problems import problem_response
from palserver.model.requests import Request, Status


@dataclass(frozen=True, slots=True, kw_only=True)
class Overloaded:
    """Respond with ``overloaded`` (503 or 429) to everything except status requests.

    ``retry_after_s`` is the value of Retry-After. Requests from other nodes are unaffected.
    """

    retry_after_s: Seconds = field(default=1.0, kw_only=False)
    status: Annotated[int, one_of(503, 429)] = 503
    clients_only: Flag = False
    name: str = "overloaded"

    def behavior(self) -> Behavior:
        """Reject client requests."""
        return Behavior(answer=self._reject)

    def _reject(self, request: Request, status: Mapping[str, object]) -> Answer | None:
        if isinstance(request, Status):
            return None
        detail = "This node is overloaded."
        problem = problem_response("overloaded", detail, retry_after_s=self.retry_after_s)
        body = extract_node_info(status) | dict(problem.body) | {"status": self.status}
        return Answer(token=0, status=self.status, body=body)
