"""Decide from the answers of former servers whether this server may grant seats. No I/O.

`server_memory` says which servers are former ones. Example: lic1 has served in a triad with lic2
and lic3, and starts with a license for one server. While lic2 answers as master, lic1 *holds back*:
it grants nothing. When lic2 is stopped, lic3 answers that it has no quorum, and lic1 begins to
grant seats. If lic2 comes back later, lic1 holds back again.

Two servers cannot hold back for each other for ever. A server that holds back does not report
itself as master, and the wait for former servers without a master ends after about one failover
time.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from palserver.model.addresses import is_among
from palserver.model.timing import LONG_AGO
from palserver.site.server_memory import ServerMemory

LINGER_S = 10.0
"""How long a server still holds back after a former server has last answered as master.

That master may only be restarting.
"""

ELECTION_S = 10.0
"""How much longer than their failover time a server waits for former servers to elect a master."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """What a server says of itself in its status reply. Names are ``port@host`` in lower case.

    Attributes:
        address: The ``port@host`` at which the server was asked.
        node: The name that the server gives itself.
        triad: The servers of its license; one name for a single server.
        master: The name of the master that it knows, which may be its own name; empty if it knows
            none.
        gives_way_to: The names of its former servers. It holds back while one of them grants seats.
        features: The features for which it has a valid license; None if that is unknown.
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
    gives_way_to: Collection[str] = ()
    features: Collection[str] | None = None

    @property
    def is_master(self) -> bool:
        """Whether this server itself grants seats."""
        return self.master == self.node


class Others(NamedTuple):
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
    """

    serving: Sequence[Status] = ()
    starting: Sequence[Status] = ()
    idle: Sequence[Status] = ()
    returned: Sequence[Status] = ()

    @property
    def running(self) -> list[Status]:
        """All former servers that run and are licensed for the same seats as this server."""
        return [*self.serving, *self.starting, *self.idle]


def sort_answers(own: Status, memory: ServerMemory, answers: Sequence[Status]) -> Others:
    """Group the answers of former servers by whether they keep this server from granting seats.

    ``own`` is this server's status. An answer is dropped if it comes from an unrelated server, such
    as another product's server that has taken over the address.
    """
    returned = [each for each in answers if _is_self_or_partner(own, each)]
    running = [e for e in answers if e not in returned and _has_same_seats(own, memory, e)]
    serving, starting, idle = [], [], []
    for each in running:
        # Two triads with two servers in common are one triad in which a machine is being replaced.
        # Its etcd allows one master.
        if _count_common(own, each) > 1:
            idle.append(each)
        elif _serves(own, each, running):
            serving.append(each)
        elif _may_start(own, each, running) and not _holds_back_for(own, memory, each):
            starting.append(each)
        else:
            idle.append(each)
    return Others(serving, starting, idle, returned)


def names_this_server(memory: ServerMemory, other: Status) -> bool:
    """Return whether the other server belongs to a triad whose license names this server."""
    return len(other.triad) > 1 and any(is_among(e, other.triad) for e in memory.own_addresses)


def _is_self_or_partner(own: Status, other: Status) -> bool:
    is_self = (other.node, other.incarnation) == (own.node, own.incarnation)
    return is_self or _count_common(own, other) == 3


def _count_common(own: Status, other: Status) -> int:
    """Count the servers that are named both in this server's license and in the other's."""
    counts = [
        sum(is_among(name, b.triad) for name in a.triad) for a, b in ((own, other), (other, own))
    ]
    # Lines without a port can match several names, so the lower count is the right one.
    return min(counts)


def _has_same_seats(own: Status, memory: ServerMemory, other: Status) -> bool:
    """Whether the ``other`` server would grant the same seats as this server, which is ``own``.

    This rules out an unrelated server that has taken over a former server's address. ``other`` must
    have a valid license for one of this server's features. It must also have this server's cluster
    id, or belong to a triad whose license names this server.
    """
    if other.features is not None and {*other.features}.isdisjoint(own.features or ()):
        return False
    is_same_cluster = bool(other.cluster) and other.cluster in {own.cluster, memory.cluster}
    counts_alone = other.address not in memory.only_as_triad
    return names_this_server(memory, other) or (is_same_cluster and counts_alone)


def _serves(own: Status, other: Status, running: Sequence[Status]) -> bool:
    if other.is_master:
        # If two masters both gave way, both would stop, then both begin again, and so on.
        return not (own.is_master and own.node in other.gives_way_to and _goes_first(own, other))
    # A standby names its master also while that one holds back, so the master's own answer counts.
    if masters := [each for each in running if each.node == other.master]:
        return masters[0].is_master and _serves(own, masters[0], running)
    return bool(other.master) and not (len(own.triad) > 1 and is_among(other.master, own.triad))


def _may_start(own: Status, other: Status, running: Sequence[Status]) -> bool:
    """Whether the former server ``other``, which has no master now, may soon have one.

    ``own`` is this server's status. ``running`` has the statuses of all former servers that run and
    are licensed for the same seats.
    """
    if len(other.triad) == 1:
        # Two single servers that start at the same time would each find the other not serving.
        return own.node in other.gives_way_to and _goes_first(other, own)
    # Just after a machine has stopped, the other two may lack their quorum for a few seconds.
    return other.quorum or any(
        e.node != other.node and is_among(e.node, other.triad) for e in running
    )


def _holds_back_for(own: Status, memory: ServerMemory, other: Status) -> bool:
    """Whether ``other`` belongs to a triad that elects no master because this server serves alone.

    This server is then restarting. If it waited for that triad, the triad would begin, and grant
    this server's seats again.
    """
    return own.node in other.gives_way_to and names_this_server(memory, other)


def _goes_first(one: Status, other: Status) -> bool:
    """Whether the server ``one`` may serve, while ``other`` must hold back.

    When each of two servers has the other as a former server, both would hold back, so this breaks
    the tie. A triad wins against a single server. Otherwise the alphabetical order of the names
    decides.
    """
    return (len(one.triad) == 1, sorted(one.triad)) < (len(other.triad) == 1, sorted(other.triad))


class Hold:
    """Decides from its former servers' status replies whether a server must hold back.

    Times are seconds of `clock.elapsed_s`.

    Attributes:
        waits_for: The former servers for which it holds back; empty if it may grant seats.
    """

    def __init__(self, started_at: float) -> None:
        self.waits_for: Sequence[Status] = ()
        self._started_at = started_at
        self._served_at = LONG_AGO
        self._is_free = False

    def update(self, others: Others, now: float) -> None:
        """Decide from the former servers' latest answers whether this server must hold back.

        ``waits_for`` is set to the servers for which it holds back.
        """
        if others.serving:
            self._served_at = now
            self.waits_for = others.serving
        elif now >= self._served_at + LINGER_S:
            # Servers whose etcd is gone for good never elect a master, so this wait must end. And a
            # server that has begun stops only for a master.
            since = max(self._started_at, self._served_at)
            awaited = [e for e in others.starting if now < since + e.failover_s + ELECTION_S]
            self.waits_for = () if self._is_free else awaited
        self._is_free = not self.waits_for

    def keep_only(self, former: Collection[str]) -> None:
        """Stop holding back for any server whose address is not among the ``former`` servers."""
        self.waits_for = [each for each in self.waits_for if each.address in former]
