"""``stale_master``: act as the master of an outdated term."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.model.events import Answer
from fakeserver.node.inactive import extract_node_info
from palserver.licensing.handlers.grant_response import RENEWALS_PER_TTL
from palserver.model.requests import Checkout, Renew, Request, Return, Status

TTL_S = 60.0  # Arbitrary, since clients must reject these grants anyway.


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleMaster:
    """Pretend to be the master of the previous term, and grant every checkout.

    Nothing is stored, and the other nodes are unaffected.
    """

    name: str = "stale_master"

    def behavior(self) -> Behavior:
        """Intercept all client requests."""
        return Behavior(answer=respond_as_stale_master)


def respond_as_stale_master(request: Request, status: Mapping[str, object]) -> Answer:
    """Fake a successful response from a deposed master, to test that clients reject it.

    The response is based on the node's actual ``status``, but has the previous election term.
    """
    term = status["term"]
    assert isinstance(term, int)
    body = extract_node_info(status) | {"term": max(term - 1, 0)}
    http_status = 200
    match request:
        case Status():
            body = {**status, **body, "state": "master", "quorum": True, "master": status["role"]}
        case Checkout():
            http_status = 201
            body |= _build_grant(request, status)
        case Renew():
            body["results"] = {checkout_id: {"ttl_s": TTL_S} for checkout_id in request.ids}
            body["waited_s"] = 0.0
        case Return(single=True):
            body["returned"] = True
        case Return():
            body["results"] = dict.fromkeys(request.ids, True)
        case _:  # A usage query.
            body["features"] = []
    return Answer(token=0, status=http_status, body=body)


def _build_grant(request: Checkout, status: Mapping[str, object]) -> dict[str, object]:
    """Build the response body of a successful checkout, without allocating a seat."""
    ttl_s = request.ttl_s or TTL_S
    return {
        "id": request.id,
        "feature": request.feature,
        "version": request.version,
        "count": request.count,
        "seq": 1,
        "ttl_s": ttl_s,
        "renew_s": ttl_s / RENEWALS_PER_TTL,
        "granted_at": status["server_time"],
        "nonce": request.nonce,
        "waited_s": 0.0,
    }
