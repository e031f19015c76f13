"""Decide from the status of previous servers whether this server may grant seats. No I/O.

`server_history` tracks the previous servers. For example, lic1 was in a triad with lic2 and lic3,
and restarts with a single-server license. While lic2 responds as master, lic1 is *blocked* and
grants nothing. When lic2 is stopped, lic3 loses quorum, and lic1 starts serving.

From then on lic1 only warns, because it is now the production server. If it stopped whenever a
retired machine was powered on, all users would lose their seats.

Two servers cannot deadlock: a blocked server does not report itself as master, and the wait for
previous servers without a master expires after about one failover time.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from palserver.config.split_brain.server_history import MembershipHistory
from palserver.model.addresses import matches_any_server
from palserver.model.timing import LONG_AGO

RESTART_GRACE_S = 10.0
"""How long to stay blocked after a previous master last responded, in case it is restarting."""

ELECTION_GRACE_S = 10.0
"""How long to wait, beyond their failover time, for previous servers to elect a master."""

NETWORK_STARTUP_GRACE_S = 60.0
"""How long into its first run a standalone server can still be blocked by a triad that lists it.

At boot, the network may come up after the server, making a running triad appear to be down.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStatus:
    """A server's parsed status response. Server names are ``port@host`` in lowercase.

    Attributes:
        address: The address that was probed.
        node: The name that the server reports for itself.
        triad: The servers in its license; just one for a standalone server.
        master: Its current master, which may be itself; empty if it has none.
        defers_to: The servers that can still block it.
        features: The features for which it has a valid license; None if unknown.
        hostid: The host ID on a standalone server's SERVER line; empty if unknown.
        key: The public key on that line; empty if unknown.
    """

    address: str = ""
    node: str
    incarnation: int = 0
    triad: Sequence[str]
    cluster: str = ""
    term: int = 0
    master: str = ""
    quorum: bool = False
    failover_s: float = 0.0
    defers_to: Collection[str] = ()
    features: Collection[str] | None = None
    hostid: str = ""
    key: str = ""

    @property
    def is_master(self) -> bool:
        """Whether this server itself grants seats."""
        return self.master == self.node

    @property
    def is_standalone(self) -> bool:
        """Whether this server has a single-server license."""
        return len(self.triad) == 1

    @property
    def is_cluster_member(self) -> bool:
        """Whether this server's license lists other servers too."""
        return len(self.triad) > 1

    def license_lists(self, name: str) -> bool:
        """Return whether this server's license includes the server with this name."""
        return matches_any_server(name, self.triad)


class PreviousServerGroups(NamedTuple):
    """The previous servers that responded, grouped by their effect on this server.

    Attributes:
        blocking: They grant the same seats, or follow a master that does. This server must wait.
        starting: They may be about to elect a master. This server waits briefly at startup.
        idle: They are licensed for the same seats but pose no risk, like the last running server of
            a triad, which has no quorum.
        rejoined: They turned out to be this server or a current peer, and need no more probing.
        competing: They grant the same seats, but the wait is over, so they only cause a warning.
        dismissed: The administrator has dismissed the warning about them.
    """

    blocking: Sequence[ServerStatus] = ()
    starting: Sequence[ServerStatus] = ()
    idle: Sequence[ServerStatus] = ()
    rejoined: Sequence[ServerStatus] = ()
    competing: Sequence[ServerStatus] = ()
    dismissed: Sequence[ServerStatus] = ()

    @property
    def running(self) -> list[ServerStatus]:
        """All running previous servers that are licensed for the same seats as this server."""
        return [*self.blocking, *self.starting, *self.idle, *self.competing, *self.dismissed]


def classify_previous_servers(
    local: ServerStatus, history: MembershipHistory, responses: Sequence[ServerStatus]
) -> PreviousServerGroups:
    """Group the servers that this one replaces by the risk that both grant the same seats."""
    rejoined = [server for server in responses if _is_self_or_peer(local, server)]
    running = [
        server
        for server in responses
        if server not in rejoined and _has_same_seats(local, history, server)
    ]
    blocking, starting, idle, competing, dismissed = [], [], [], [], []
    for server in running:
        is_takeover_pending = server.address in history.awaited
        if server.address in history.dismissed:
            dismissed.append(server)
        elif _count_shared_servers(local, server) > 1:
            # This is the same cluster with one machine being replaced. etcd allows only one master.
            idle.append(server)
        elif _has_active_master(local, server, running):
            if is_takeover_pending:
                blocking.append(server)
            else:
                competing.append(server)
        elif is_takeover_pending and _may_elect_master(local, server, running):
            starting.append(server)
        else:
            idle.append(server)
    return PreviousServerGroups(blocking, starting, idle, rejoined, competing, dismissed)


def is_in_triad_with_local_server(history: MembershipHistory, other: ServerStatus) -> bool:
    """Return whether ``other`` belongs to a triad whose license lists this server."""
    return len(other.triad) > 1 and any(
        matches_any_server(address, other.triad) for address in history.own_addresses
    )


def _is_self_or_peer(local: ServerStatus, other: ServerStatus) -> bool:
    is_self = (other.node, other.incarnation) == (local.node, local.incarnation)
    return is_self or _count_shared_servers(local, other) == 3


def _count_shared_servers(local: ServerStatus, other: ServerStatus) -> int:
    """Count the servers that are listed in both licenses."""
    local_matches = sum(matches_any_server(name, other.triad) for name in local.triad)
    other_matches = sum(matches_any_server(name, local.triad) for name in other.triad)
    # A name without a port can match several others, so the lower count is the accurate one.
    return min(local_matches, other_matches)


def _has_same_seats(local: ServerStatus, history: MembershipHistory, other: ServerStatus) -> bool:
    """Return whether ``other`` would grant the same seats as the local server.

    An unrelated server may have taken over an old server's address, and must not block this one.
    """
    if other.features is not None and set(other.features).isdisjoint(local.features or ()):
        return False
    if is_in_triad_with_local_server(history, other):
        return True  # Its three-server license also covers this server.
    # A server that split off with its own license may have kept the cluster ID.
    is_same_cluster = bool(other.cluster) and other.cluster in {local.cluster, history.cluster}
    return is_same_cluster and not history.may_have_own_license(other.address)


def _has_active_master(
    local: ServerStatus, other: ServerStatus, running: Sequence[ServerStatus]
) -> bool:
    """Return whether ``other`` is a master or follows a live one, which risks split-brain.

    ``running`` holds the statuses of all reachable servers that the ``local`` server replaces.
    """
    if other.is_master:
        return True
    # A follower's view may be out of date, so prefer the master's own status.
    if masters := [server for server in running if server.node == other.master]:
        return masters[0].is_master
    # If it names this server or a current peer as master, it is only seeing a stale etcd key.
    return bool(other.master) and not local.license_lists(other.master)


def _may_elect_master(
    local: ServerStatus, other: ServerStatus, running: Sequence[ServerStatus]
) -> bool:
    """Return whether ``other``, which has no master now, may get one soon and cause split-brain.

    ``running`` lists all reachable servers from an earlier license for the same seats.
    """
    if other.is_standalone:
        return _wins_startup_tiebreak(local, other)
    # Two running members can regain quorum, which they may lose briefly when the third stops.
    return other.quorum or any(
        server.node != other.node and other.license_lists(server.node) for server in running
    )


def _wins_startup_tiebreak(local: ServerStatus, other: ServerStatus) -> bool:
    """Return whether the standalone server ``other`` goes first when both servers are starting.

    If each checks that the other is inactive, both would go ahead. So the lower address wins.
    """
    if not local.is_standalone:
        return False  # A cluster always has priority over a standalone server.
    (local_address,), (other_address,) = local.triad, other.triad
    is_checking_us = local.node in other.defers_to
    return is_checking_us and other_address < local_address


class StartupGate:
    """Blocks a server from granting seats while a previous server may be granting them.

    Times are `clock.elapsed_s` values.

    Attributes:
        previous_servers: The latest probe responses, classified.
        blocked_by: The previous servers being waited for; empty if this server may grant seats.
        defers_to: The names of the servers that would block this one if they were serving.
    """

    def __init__(self, history: MembershipHistory, started_at: float) -> None:
        self.previous_servers = PreviousServerGroups()
        self.blocked_by: Sequence[ServerStatus] = ()
        self.defers_to = sorted(history.awaited)
        self._initial_wait_list = history.awaited
        self._started_at = started_at
        self._master_seen_at = LONG_AGO
        self._may_serve = False

    def update(
        self,
        local: ServerStatus,
        history: MembershipHistory,
        responses: Sequence[ServerStatus],
        now: float,
    ) -> MembershipHistory:
        """Pause or resume serving, based on the status of the servers that this one replaces.

        Serving while they are active would grant each seat twice. Returns the updated history.
        """
        running = classify_previous_servers(local, history, responses).running
        old_peers = self._find_members_of_old_cluster(local, running, now)
        if any(peer.is_master for peer in old_peers):
            # The old cluster is still active, even if it was unreachable at first. Resume waiting.
            history = history.with_servers_to_wait_for(self._initial_wait_list)
        history = self._apply_responses(local, history, responses, now)
        self._publish_potential_blockers(history.awaited, running, old_peers)
        return history

    def _apply_responses(
        self,
        local: ServerStatus,
        history: MembershipHistory,
        responses: Sequence[ServerStatus],
        now: float,
    ) -> MembershipHistory:
        """Decide from their status responses which old servers must stop before this one serves.

        Returns the history without those that have rejoined this cluster and so cannot conflict.
        """
        self.previous_servers = classify_previous_servers(local, history, responses)
        rejoined = [server.address for server in self.previous_servers.rejoined]
        history = history.without_servers(rejoined)
        self._update_blockers(history.awaited, now)
        return history

    def _publish_potential_blockers(
        self,
        wait_list: frozenset[str],
        running: Sequence[ServerStatus],
        old_peers: Sequence[ServerStatus],
    ) -> None:
        """Advertise which servers this one would yield to, so that they can break a startup tie.

        A server may not know the address that it is reached at, so its own name is listed too.
        """
        names = {
            server.node for server in running if server.address in wait_list or server in old_peers
        }
        self.defers_to = sorted(names | wait_list)

    def _find_members_of_old_cluster(
        self, local: ServerStatus, running: Sequence[ServerStatus], now: float
    ) -> list[ServerStatus]:
        """Return the running members of the cluster that this standalone server has just left.

        If the network comes up late at boot, this server may wrongly conclude that the cluster has
        stopped. So it keeps looking for a grace period after startup, and returns [] after that.
        """
        is_in_grace_period = now < self._started_at + NETWORK_STARTUP_GRACE_S
        if not (local.is_standalone and is_in_grace_period):
            return []
        return [
            server
            for server in running
            if server.address in self._initial_wait_list
            and server.is_cluster_member
            and _count_shared_servers(local, server) > 0  # Its license still lists this server.
        ]

    def _update_blockers(self, awaited: Collection[str], now: float) -> None:
        """Set ``blocked_by`` to the old servers that must stop before this one can safely serve.

        An active master blocks, and keeps blocking briefly after it disappears, in case it is only
        restarting. Servers that are still electing a master delay startup, but never pause a
        server that is already serving. Only addresses in ``awaited`` count.
        """
        previous = self.previous_servers
        if previous.blocking:
            self._master_seen_at = now
            self.blocked_by = previous.blocking
        elif now >= self._master_seen_at + RESTART_GRACE_S:
            # Limit the wait, because servers that have lost their etcd never elect a master.
            waiting_since = max(self._started_at, self._master_seen_at)
            electing = [
                server
                for server in previous.starting
                if now < waiting_since + server.failover_s + ELECTION_GRACE_S
            ]
            self.blocked_by = () if self._may_serve else electing
        self.blocked_by = [server for server in self.blocked_by if server.address in awaited]
        self._may_serve = not self.blocked_by
