"""Find out whether the master accepts an access key, without taking a seat."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, NamedTuple

from palclient.core.failover.dispatch import send_to_master
from palclient.core.failover.routing import MasterResponse, RequestRoutingContext
from palclient.core.flow import NO_FEATURES, Flow, HttpResponse
from palclient.core.wire.protocol import NodeInfo


class _AcceptedReply(NamedTuple):
    sender: NodeInfo
    is_master: bool = True


class _KeyProbeRequest:
    """Requests the usage report, the only one that needs the key but takes no seat.

    The content is ignored, so that the renewal thread does not depend on the report's modules.
    """

    name: ClassVar[str] = "usage"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    def to_http(self) -> tuple[str, str, None]:
        return "GET", "/v1/usage?after=0", None

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> _AcceptedReply | None:
        return _AcceptedReply(sender) if response.status == 200 and "features" in body else None


def is_key_accepted(context: RequestRoutingContext, *, now: float, timeout_s: float) -> Flow[bool]:
    """Return whether a master responds in time and accepts the route's access key."""
    result = yield from send_to_master(
        _KeyProbeRequest(), context, now=now, deadline=now + timeout_s
    )
    return isinstance(result, MasterResponse) and isinstance(result.reply, _AcceptedReply)
