"""Answer for a node that takes no part in its triad for now. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from fakeserver.model import events
from palserver.model.problems import problem_response
from palserver.model.requests import ClientCall, Status
from palserver.model.timing import NEVER


class InactiveNode:
    """Answers status requests, refuses everything else, and ignores the other nodes.

    ``status`` is the last status of the node; ``why`` is a sentence for clients (``retry_s``:
    when to ask again).
    """

    def __init__(self, status: Mapping[str, object], why: str, *, retry_s: float) -> None:
        self.wake_at = NEVER
        inactive = {"state": "no_quorum", "quorum": False, "master": None}
        self._status = {**status, **inactive, "detail": why}
        self._refusal = problem_response("no-quorum", why, master=None, retry_after_s=retry_s)
        self._answers = status["seq"]

    def handle(self, event: events.Event, now: float) -> tuple[events.Effect, ...]:
        """See ``Node.handle``."""
        match event:
            case ClientCall(request=Status()):
                assert isinstance(self._answers, int)
                self._answers += 1
                body = self._status | {"seq": self._answers}
                return (events.Answer(token=event.token, status=200, body=body),)
            case ClientCall():
                body = extract_node_info(self._status) | dict(self._refusal.body)
                return (events.Answer(token=event.token, status=self._refusal.status, body=body),)
            case events.ClientCalls():
                return tuple([effect for call in event.calls for effect in self.handle(call, now)])
            case events.Stop():
                return (events.Halt(),)
            case _:
                return ()


def extract_node_info(status: Mapping[str, object]) -> dict[str, object]:
    """Return the part of a node's status that every reply contains."""
    return {name: status[name] for name in ("node", "role", "cluster", "term")}
