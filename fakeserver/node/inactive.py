"""A stand-in state machine for a node that is suspended by a reset or a full disk."""

from __future__ import annotations

from collections.abc import Mapping

from fakeserver.model import events
from palserver.model.problems import problem_response
from palserver.model.requests import ClientCall, Status
from palserver.model.timing import NEVER


class OutOfServiceResponder:
    """Reports the node's last ``status`` without a quorum, and rejects all other requests.

    Clients receive ``reason``, and are told to retry after ``retry_s`` seconds.
    """

    def __init__(self, status: Mapping[str, object], reason: str, *, retry_s: float) -> None:
        self.wake_at = NEVER
        inactive = {"state": "no_quorum", "quorum": False, "master": None}
        self._status = {**status, **inactive, "detail": reason}
        self._rejection = problem_response("no-quorum", reason, master=None, retry_after_s=retry_s)
        self._status_count = status["seq"]

    def handle(self, event: events.Event, now: float) -> tuple[events.Effect, ...]:
        """Handle an event while suspended: report status, reject other requests, ignore peers."""
        match event:
            case ClientCall(request=Status()):
                assert isinstance(self._status_count, int)
                self._status_count += 1
                body = self._status | {"seq": self._status_count}
                return (events.Answer(token=event.token, status=200, body=body),)
            case ClientCall():
                body = extract_node_info(self._status) | dict(self._rejection.body)
                return (events.Answer(token=event.token, status=self._rejection.status, body=body),)
            case events.ClientCalls():
                return tuple([effect for call in event.calls for effect in self.handle(call, now)])
            case events.Stop():
                return (events.Halt(),)
            case _:
                return ()


def extract_node_info(status: Mapping[str, object]) -> dict[str, object]:
    """Return the status fields that identify the node in every response."""
    return {name: status[name] for name in ("node", "role", "cluster", "term")}
