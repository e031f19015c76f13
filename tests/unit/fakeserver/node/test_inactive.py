"""Test what a node answers that takes no part in its triad."""

from __future__ import annotations

from fakeserver.model.events import Answer, ClientCalls
from fakeserver.node.inactive import OutOfServiceResponder
from palserver.model.requests import ClientCall, Renew, Status

STATUS = {"node": "1@a", "role": "primary", "cluster": "c", "term": 3, "seq": 7}


def test_requests_that_arrive_together_are_all_answered() -> None:
    """They waited for the next look at the full disk, and even a status request was refused."""
    calls = (
        ClientCall(token=1, request=Status()),
        ClientCall(token=2, request=Renew(ids=("id",))),
        ClientCall(token=3, request=Status()),
    )
    node = OutOfServiceResponder(STATUS, "The disk is full.", retry_s=1.0)
    answers = [
        effect
        for effect in node.handle(ClientCalls(calls=calls), 0.0)
        if isinstance(effect, Answer)
    ]
    assert [(answer.token, answer.status) for answer in answers] == [(1, 200), (2, 503), (3, 200)]
