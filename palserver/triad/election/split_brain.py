"""Block a triad's elections while one of its machines is serving standalone. No I/O.

Such a machine is listed in the triad's license, but grants the same seats under a single-server
license. For example:

1. lic2 restarts with a single-server license. It waits, because lic1 and lic3 are serving.
2. lic1 and lic3 stop. lic2 starts serving, and clients check out and borrow seats.
3. lic1 and lic3 restart. Their table is missing those seats, so a master would grant them again.
   Suspending lic2 would not help, because its seats remain valid.

The triad therefore waits for as long as lic2 serves. This cannot deadlock, because a standalone
server that is itself waiting grants nothing and is ignored. So is an unrelated server that has
taken over a failed machine's address.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.server_lines import ServerLine
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S, ServerStatus
from palserver.model.timing import NEVER


def is_unrelated_server(other: ServerStatus, line: ServerLine, cluster_id: str) -> bool:
    """Whether the server responding at a SERVER line's address is provably a different machine.

    A different cluster ID is not enough, because the same machine gets a new one if it starts with
    an empty state directory. The public key or host ID must differ too. ``cluster_id`` is empty if
    the triad has none yet.
    """
    if not cluster_id or other.cluster == cluster_id:
        return False
    if line.key and other.key and line.key != other.key:
        return True
    host_ids = other.hostid.lower().split()
    # A missing or wildcard host ID proves nothing.
    if not host_ids or "any" in host_ids or "*" in other.hostid:
        return False
    return not is_hostid_of(line.hostid, host_ids)


def find_blocking_standalone_servers(
    peers: Sequence[ServerStatus], features: Collection[str]
) -> list[str]:
    """Return the names of the peers that must stop serving alone before a master can be elected.

    A peer that serves any of the same ``features`` on its own would grant the same seats as the
    three-server cluster. A status's ``quorum`` tells whether that peer can serve.
    """
    triad_has_master = any(len(peer.triad) > 1 and peer.master for peer in peers)
    if triad_has_master:
        return []
    serving_standalone = [peer for peer in peers if len(peer.triad) == 1 and peer.quorum]
    return [
        peer.node
        for peer in serving_standalone
        if peer.features is None or not set(features).isdisjoint(peer.features)
    ]


class StandaloneServerTracker:
    """Tracks the machines of a triad that are granting its seats as standalone servers.

    Attributes:
        servers: Their ``port@host`` by server ID. The triad elects no master unless this is empty.
    """

    def __init__(self) -> None:
        self.servers: dict[str, str] = {}
        self._missing_since: dict[str, float] = {}

    def update(self, serving: Mapping[str, str], now: float) -> None:
        """Record the servers that the latest probe found serving standalone.

        ``serving`` maps server IDs to ``port@host``. A server that has disappeared is kept for a
        grace period, since it may only be restarting.
        """
        self._missing_since = {
            server: min(self._missing_since.get(server, NEVER), now)
            for server in self.servers
            if server not in serving
        }
        recent = [
            server for server, since in self._missing_since.items() if now < since + RESTART_GRACE_S
        ]
        self.servers = {server: self.servers[server] for server in recent} | {**serving}

    def discard(self, server: str) -> None:
        """Remove a server without a grace period, because it has a triad license again."""
        self.servers.pop(server, None)
