"""Responses of a node that is out of service."""

from __future__ import annotations

from fakeserver.model.events import Answer, ClientCalls
from fakeserver.node.inactive import OutOfServiceResponder
from palserver.model.requests import ClientCall, Renew, Status

STATUS = {"node": "1@a", "role": "primary", "cluster": "c", "term": 3, "seq": 7}


def test_out_of_service_node_responds_to_every_request_in_batch() -> None:
    """Status requests succeed, and others get 503 without waiting for the node to recover."""
    calls = (
        ClientCall(token=1, request=Status()),
        ClientCall(token=2, request=Renew(ids=("id",))),
        ClientCall(token=3, request=Status()),
    )
    node = OutOfServiceResponder(STATUS, "The disk is full.", retry_s=1.0)
    responses = [
        effect
        for effect in node.handle(ClientCalls(calls=calls), 0.0)
        if isinstance(effect, Answer)
    ]
    assert [(response.token, response.status) for response in responses] == [
        (1, 200),
        (2, 503),
        (3, 200),
    ]
