"""Find out during a status query whether a standby can relay requests to an unreachable master.

An offer is not enough, because standbys keep making it for a few seconds after the master has
failed. The probe is an empty renewal, which needs no access key and changes nothing.
"""

from __future__ import annotations

from contextlib import suppress

from palclient.core.failover.relay import build_brief_relay
from palclient.core.failover.topology import NodeResponded, TopologyTracker, make_observation
from palclient.core.flow import HttpResponse, PendingRequest, RequestFailure
from palclient.core.wire.json_fields import InvalidReplyError
from palclient.core.wire.protocol import RenewRequest, decode, encode
from palclient.core.wire.status_request import StatusRequest
from palclient.models import NodeStatus, TriadStatus

RELAY_ADVICE = (
    "Check the master's firewall and TLS certificate, and that SERVERNAME lists all three servers."
)

_PROBE = RenewRequest(ids=())


def describe_relay(status: TriadStatus) -> str:
    """Say through which standby this computer is served, or return "" if it needs none."""
    standby = status.master
    if standby is None or standby.state == "master" or standby.master is None:
        return ""
    return (
        f"This computer does not reach the master (the {standby.master.value}), and is served"
        f" through the standby {standby.endpoint}, which relays its requests"
    )


class RelayProbe:
    """Tests the first offer to relay that a status query receives.

    Attributes:
        unsent: The probe's request, from the offer until the caller sends it.
    """

    def __init__(self, tracker: TopologyTracker) -> None:
        self.unsent: PendingRequest | None = None
        self._tracker = tracker
        self._has_offer = False
        self._success: NodeResponded | None = None

    def record_status(
        self, pending: PendingRequest, response: HttpResponse, status: NodeStatus
    ) -> None:
        """Prepare the probe if this is the status of a standby that offers to relay."""
        topology = self._tracker.topology
        if self._has_offer or not status.master or topology.cluster not in (None, status.cluster):
            return
        if decode(StatusRequest(), response).sender.relays_to:
            self._has_offer = True
            self.unsent = pending._replace(
                request=encode(_PROBE, build_brief_relay(topology, status.term)),
                is_isolated=False,  # Reuse the connection, which has just worked.
                ip_address="".join(response.ip_addresses[:1]),
            )

    def record_result(self, pending: PendingRequest, event: HttpResponse | RequestFailure) -> None:
        """Record the outcome of the probe."""
        if isinstance(event, HttpResponse):
            with suppress(InvalidReplyError):
                reply = decode(_PROBE, event)
                if reply.sender.is_relayed:
                    observation = make_observation(pending, reply)
                    self._success = observation._replace(master_tried_at=event.now)

    def adopt_relay(self, nodes: tuple[NodeStatus, ...]) -> NodeStatus | None:
        """Use a working relay for later requests, and return the status of its standby."""
        if self._success is None:
            return None
        self._tracker.update(self._success)
        return nodes[self._success.node]
