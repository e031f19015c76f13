"""What relaying needs from `palserver.triad.store.EtcdStore`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from palserver.model.requests import Request
from palserver.store.base import ClusterView
from palserver.triad.election.relayed_clients import RelayedClientTracker
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.messaging.channel import RelayChannel


class RelayStore(Protocol):
    """The state of a triad server. Polls, rereads and elections replace its values.

    Attributes:
        local: This server's record. After a reread, it is newer than ``cluster.local``.
        server_names: ``port@host`` by server ID.
    """

    local: PublishedServerInfo
    lease_ttl_s: int
    server_names: dict[str, str]
    etcd_health: EtcdHealthMonitor
    relay_channel: RelayChannel
    relayed_clients: RelayedClientTracker

    @property
    def cluster(self) -> ClusterState:
        """The result of the last poll, however old."""

    def view(self) -> ClusterView:
        """Return the triad's status, which names no master once the last poll is too old."""

    def is_master(self) -> bool:
        """Whether this server may serve now."""

    def holds_any(self, checkout_ids: Iterable[str]) -> bool:
        """Whether any of these checkouts holds seats."""

    def identify(self, request: Request) -> str:
        """Return the machine that sent a request, or an empty string."""
