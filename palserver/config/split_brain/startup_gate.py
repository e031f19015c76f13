"""Decide from the answers of former servers whether this server may grant seats. No I/O.

`server_memory` says which servers are former ones. Example: lic1 has served in a triad with lic2
and lic3, and starts with a license for one server. While lic2 responds as master, lic1 *holds
back*: it grants nothing. When lic2 is stopped, lic3 loses its quorum, and lic1 begins to serve.

That ends the wait for good, because lic1 is now the server in production. If it stopped whenever a
retired machine was powered on, all users would lose their seats. From then on it only warns.

Two servers cannot wait for each other forever. A server that holds back does not report itself as
master, and the wait for former servers without a master ends after about one failover time.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from palserver.config.split_brain.server_history import ServerHistory
from palserver.model.addresses import matches_any_server
from palserver.model.timing import LONG_AGO

RESTART_GRACE_S = 10.0
"""How long a server still holds back after a former server has last answered as master.

That master may only be restarting.
"""

ELECTION_GRACE_S = 10.0
"""How much longer than their failover time a server waits for former servers to elect a master."""

NETWORK_STARTUP_GRACE_S = 60.0
"""How long into its first run a single server still stops for a triad that names it.

At boot the network may come up after the server, so that a running triad seems to be down.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStatus:
    """What a server says of itself in its status reply. Names are ``port@host`` in lower case.

    Attributes:
        address: The ``port@host`` at which the server was asked.
        node: The name that the server gives itself.
        triad: The servers of its license; one name for a single server.
        master: The name of the master that it knows, which may be its own name; empty if it knows
            none.
        gives_way_to: The servers for which it would still hold back.
        features: The features for which it has a valid license; None if that is unknown.
        hostid: The host ID on a single server's SERVER line; empty if unknown.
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


class PreviousServerGroups(NamedTuple):
    """The former servers that have answered, grouped by whether this server must hold back.

    Attributes:
        serving: The servers that grant the same seats as this server would, or follow a master that
            does. This server must hold back for them.
        starting: The servers that have no master, but may have one in a moment. When this server
            starts, it waits a short time for them.
        idle: The servers that are licensed for the same seats, but for which this server need not
            hold back. An example is the last running server of a triad, which has no quorum and so
            grants nothing.
        returned: The answers that came from this server itself, or from a server of its present
            triad. These are not former servers after all, and need not be asked again.
        competing: The servers that grant the same seats, but for which the wait has ended. They
            only cause a warning.
        dismissed: The servers whose warning the administrator has dismissed.
    """

    blocking: Sequence[ServerStatus] = ()
    starting: Sequence[ServerStatus] = ()
    idle: Sequence[ServerStatus] = ()
    rejoined: Sequence[ServerStatus] = ()
    competing: Sequence[ServerStatus] = ()
    dismissed: Sequence[ServerStatus] = ()

    @property
    def running(self) -> list[ServerStatus]:
        """All former servers that run and are licensed for the same seats as this server."""
        return [*self.blocking, *self.starting, *self.idle, *self.competing, *self.dismissed]


def classify_previous_servers(
    own: ServerStatus, memory: ServerHistory, answers: Sequence[ServerStatus]
) -> PreviousServerGroups:
    """Group the answers of former servers by whether they keep this server from granting seats.

    ``own`` is this server's status. An answer is dropped if it comes from an unrelated server, such
    as another product's server that has taken over the address.
    """
    returned = [each for each in answers if _is_self_or_partner(own, each)]
    running = [e for e in answers if e not in returned and _has_same_seats(own, memory, e)]
    serving, starting, idle, competing, dismissed = [], [], [], [], []
    for each in running:
        is_awaited = each.address in memory.awaited
        if each.address in memory.dismissed:
            dismissed.append(each)
        # Two triads with two servers in common are one triad in which a machine is being replaced.
        # Its etcd allows one master.
        elif _count_common(own, each) > 1:
            idle.append(each)
        elif _serves(own, each, running):
            if is_awaited:
                serving.append(each)
            else:
                competing.append(each)
        elif is_awaited and _may_start(own, each, running):
            starting.append(each)
        else:
            idle.append(each)
    return PreviousServerGroups(serving, starting, idle, returned, competing, dismissed)


def is_in_triad_with_local_server(memory: ServerHistory, other: ServerStatus) -> bool:
    """Return whether the other server belongs to a triad whose license names this server."""
    return len(other.triad) > 1 and any(
        matches_any_server(e, other.triad) for e in memory.own_addresses
    )


def _is_self_or_partner(own: ServerStatus, other: ServerStatus) -> bool:
    is_self = (other.node, other.incarnation) == (own.node, own.incarnation)
    return is_self or _count_common(own, other) == 3


def _count_common(own: ServerStatus, other: ServerStatus) -> int:
    """Count the servers that are named both in this server's license and in the other's."""
    counts = [
        sum(matches_any_server(name, b.triad) for name in a.triad)
        for a, b in ((own, other), (other, own))
    ]
    # Lines without a port can match several names, so the lower count is the right one.
    return min(counts)


def _has_same_seats(own: ServerStatus, memory: ServerHistory, other: ServerStatus) -> bool:
    """Whether the ``other`` server would grant the same seats as this server, which is ``own``.

    This rules out an unrelated server that has taken over a former server's address. ``other`` must
    have a valid license for one of this server's features. It must also have this server's cluster
    id, or belong to a triad whose license names this server.
    """
    if other.features is not None and {*other.features}.isdisjoint(own.features or ()):
        return False
    is_same_cluster = bool(other.cluster) and other.cluster in {own.cluster, memory.cluster}
    counts_alone = other.address not in memory.only_as_triad
    return is_in_triad_with_local_server(memory, other) or (is_same_cluster and counts_alone)


def _serves(own: ServerStatus, other: ServerStatus, running: Sequence[ServerStatus]) -> bool:
    if other.is_master:
        return True
    # A standby names its master also while that one holds back, so the master's own answer counts.
    if masters := [each for each in running if each.node == other.master]:
        return masters[0].is_master
    # Former partners name this server as their master until its stale key in etcd expires.
    return bool(other.master) and not matches_any_server(other.master, own.triad)


def _may_start(own: ServerStatus, other: ServerStatus, running: Sequence[ServerStatus]) -> bool:
    """Whether the former server ``other``, which has no master now, may soon have one.

    ``own`` is this server's status. ``running`` has the statuses of all former servers that run and
    are licensed for the same seats.
    """
    if len(other.triad) == 1:
        # Two single servers that start at the same time would each find the other not serving.
        # The alphabetical order breaks the tie. A triad goes before a single server.
        goes_first = len(own.triad) == 1 and other.triad[0] < own.triad[0]
        return own.node in other.defers_to and goes_first
    # Just after a machine has stopped, the other two may lack their quorum for a few seconds.
    return other.quorum or any(
        e.node != other.node and matches_any_server(e.node, other.triad) for e in running
    )


class StartupGate:
    """Decides from its former servers' status replies whether a server must hold back.

    Times are seconds of `clock.elapsed_s`. ``memory`` is the state folder's record at the start.

    Attributes:
        others: The latest responses, grouped.
        waits_for: The former servers for which it holds back; empty if it may grant seats.
        gives_way_to: The names of the servers for which it would hold back if they served.
    """

    def __init__(self, memory: ServerHistory, started_at: float) -> None:
        self.previous_servers = PreviousServerGroups()
        self.blocked_by: Sequence[ServerStatus] = ()
        self.defers_to = sorted(memory.awaited)
        self._awaited_at_start = memory.awaited
        self._started_at = started_at
        self._served_at = LONG_AGO
        self._is_free = False

    def update(
        self, own: ServerStatus, memory: ServerHistory, answers: Sequence[ServerStatus], now: float
    ) -> ServerHistory:
        """Set the attributes from the former servers' responses, and return the updated memory."""
        running = classify_previous_servers(own, memory, answers).running
        left_triad = []
        if len(own.triad) == 1 and now < self._started_at + NETWORK_STARTUP_GRACE_S:
            recent = [each for each in running if each.address in self._awaited_at_start]
            left_triad = [e for e in recent if len(e.triad) > 1 and _count_common(own, e)]
        if any(each.is_master for each in left_triad):
            memory = memory.with_awaited(self._awaited_at_start)
        self.previous_servers = classify_previous_servers(own, memory, answers)
        memory = memory.without_servers([each.address for each in self.previous_servers.rejoined])
        self._wait(memory.awaited, now)
        names = {e.node for e in running if e.address in memory.awaited or e in left_triad}
        self.defers_to = sorted(names | memory.awaited)
        return memory

    def _wait(self, awaited: Collection[str], now: float) -> None:
        others = self.previous_servers
        if others.blocking:
            self._served_at = now
            self.blocked_by = others.blocking
        elif now >= self._served_at + RESTART_GRACE_S:
            # Servers whose etcd is gone for good never elect a master, so this wait must end. Only
            # a master renews it.
            since = max(self._started_at, self._served_at)
            electing = [e for e in others.starting if now < since + e.failover_s + ELECTION_GRACE_S]
            self.blocked_by = () if self._is_free else electing
        self.blocked_by = [each for each in self.blocked_by if each.address in awaited]
        self._is_free = not self.blocked_by
