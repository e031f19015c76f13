"""``stale_master``: claim mastership in an old term."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.model.events import Answer
from fakeserver.node.inactive import extract_node_info
from palserver.licensing.handlers.grant_response import RENEWALS_PER_TTL
from palserver.model.requests import Checkout, Renew, Request, Return, Status

TTL_S = 60.0  # arbitrary: clients must reject a deposed master's grants


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleMaster:
    """Claim to clients to be master in the previous term, and grant everything.

    Nothing is written, and the other nodes do not notice.
    """

    name: str = "stale_master"

    def behavior(self) -> Behavior:
        """Answer clients instead of the node."""
        return Behavior(answer=respond_as_stale_master)


def respond_as_stale_master(request: Request, status: Mapping[str, object]) -> Answer:
    """Return the answer of a master of the previous term; ``status`` is the true status."""
    term = status["term"]
    assert isinstance(term, int)
    stale = extract_node_info(status) | {"term": max(term - 1, 0)}
    match request:
        case Status():
            claim = {"state": "master", "quorum": True, "master": status["role"]}
            return Answer(token=0, status=200, body={**status, **stale, **claim})
        case Checkout():
            return Answer(token=0, status=201, body=stale | _build_grant(request, status))
        case Renew():
            renewed = {each: {"ttl_s": TTL_S} for each in request.ids}
            return Answer(token=0, status=200, body=stale | {"results": renewed, "waited_s": 0.0})
        case Return(single=True):
            return Answer(token=0, status=200, body=stale | {"returned": True})
        case Return():
            returned = dict.fromkeys(request.ids, True)
            return Answer(token=0, status=200, body=stale | {"results": returned})
        case _:
            return Answer(token=0, status=200, body=stale | {"features": []})


def _build_grant(request: Checkout, status: Mapping[str, object]) -> dict[str, object]:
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
