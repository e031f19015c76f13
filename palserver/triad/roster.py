"""Which servers of a triad run, and what follows from that.

It decides whether there is a quorum, which role each server has, and which server must bring back
seats that etcd has lost. This module does no I/O. `EtcdSession.read` makes a new `Roster` at each
poll of etcd.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass, field, fields

from palserver.model.digests import PARTS, differing_parts, have_other_keys
from palserver.model.roles import Role
from palserver.triad.lineage import Lineage


@dataclass(frozen=True, slots=True, kw_only=True)
class Presence:
    """What a running server tells the others about itself, through a key in etcd.

    The fields are a stored format.

    Attributes:
        server: The id of its SERVER line, which stays the same in a later license.
        name: Its ``port@host``. If the line has no port, this has the port that it has taken.
        servers: The ids of the three SERVER lines of its license, in their order.
        alphabetical: The same ids, sorted by host.
        primary_is_master: Its license has the keyword PRIMARY_IS_MASTER.
        digests: Digests of its settings and files, by which the servers notice differences. They
            cover the license lines that release 0.3.0 would serve, so all releases agree on them.
        served_digests: The same for the lines that it really serves. Empty up to release 0.3.0.
        history: The id of its usage history.
        is_ready: It has loaded the current seat table.
        has_vote: The etcd member on its machine votes, or it has none. Up to 0.5.0 always true.
        brings: The term and number of the last write in its local copy, if etcd has lost that
            write; otherwise empty. Nobody serves until such a copy is written back to etcd.
        awaits: Before a new triad's first election, the absent servers that it knows to have
            granted seats before.
    """

    server: str
    name: str
    servers: list[str]
    alphabetical: list[str]
    primary_is_master: bool = False
    digests: str = ""
    served_digests: str = ""
    history: str = ""
    is_ready: bool = False
    has_vote: bool = True
    brings: list[int] = field(default_factory=list)
    awaits: list[str] = field(default_factory=list)

    def encode(self) -> bytes:
        """Return the JSON that is stored in this server's key in etcd."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> Presence:
        """Read the JSON from a server's key in etcd. Fields of a later release are ignored."""
        members = json.loads(value)
        return cls(
            **{each.name: members[each.name] for each in fields(cls) if each.name in members}
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Roster:
    """Which servers were running, and who was master, when one server last read etcd.

    Attributes:
        own: The server that has read etcd.
        others: All other servers that run, by `Presence.server`.
        master: The server that has the master key; empty if none has.
        joined: All servers that have ever run in this triad.
        lineage: Which writes the seat table in etcd has.
    """

    own: Presence
    others: Mapping[str, Presence] = field(default_factory=dict)
    master: str = ""
    joined: Collection[str] = ()
    lineage: Lineage = field(default_factory=Lineage)

    @property
    def peers(self) -> list[Presence]:
        """The running servers that are in this server's license, and have this server in theirs.

        This server and one of them make a quorum. Both licenses must agree, so that a machine which
        a newer license has replaced finds no quorum with its old license.
        """
        named = [each for each in self.others.values() if each.server in self.own.servers]
        return [each for each in named if self.own.server in each.servers]

    @property
    def absent(self) -> list[str]:
        """The ids of the other servers of this license that are down, or cut off from etcd."""
        return [each for each in self.own.servers if each not in {self.own.server, *self.others}]

    @property
    def awaited(self) -> list[str]:
        """The servers that must join a new triad before it may elect its first master.

        They have granted seats before, which would otherwise be granted a second time.
        """
        if self.lineage.last_write.token or self.repairer:
            return []
        awaits = {server for each in (self.own, *self.peers) for server in each.awaits}
        return [each for each in self.own.servers if each in awaits]

    @property
    def is_outsider(self) -> bool:
        """Whether other servers run, but none of them can form a quorum with this server.

        A quorum needs two servers whose licenses name each other. So this server has been replaced,
        or it is new and the others still have the old license.
        """
        return bool(self.others) and not self.peers

    @property
    def has_order_mismatch(self) -> bool:
        """Whether another server's license has the same SERVER lines in another order."""
        own = self.own.servers
        return any(each.servers != own and {*each.servers} == {*own} for each in self.peers)

    @property
    def has_other_keys(self) -> bool:
        """Whether another server is master, and accepts other access keys than this server."""
        master = self.others.get(self.master)
        return master is not None and have_other_keys(self.own.digests, master.digests)

    @property
    def order(self) -> list[str]:
        """The ids of the primary, the secondary and the tertiary.

        If the licenses list the servers in different orders, two could take themselves for the
        primary. So all then use the alphabetical order.
        """
        return self.own.alphabetical if self.has_order_mismatch else self.own.servers

    def role_of(self, server: str) -> Role | None:
        """Return the role of the server with this id; None if this license does not name it."""
        return dict(zip(self.order, Role, strict=True)).get(server)

    @property
    def role(self) -> Role:
        """The role of this server."""
        return list(Role)[self.order.index(self.own.server)]

    @property
    def has_foreign_table(self) -> bool:
        """Whether the seat table in etcd belongs to another triad.

        That happens if two triads are given the same folder in etcd. This server must then neither
        serve from the table nor copy it. The sign is that the table's last master had none of this
        license's SERVER lines.

        A triad that has changed all its ports shows the same sign. So the table still counts as
        this triad's if one of its running servers has been the table's master, and no server with
        an old SERVER line runs.
        """
        meta = self.lineage.meta
        owners = {*meta.servers}
        if not owners or not owners.isdisjoint(self.own.servers):
            return False
        was_master = any(each.history in meta.masters for each in (self.own, *self.peers))
        return not was_master or not owners.isdisjoint(self.others)

    @property
    def repairer(self) -> str:
        """The id of the server that must write its local copy back to etcd; empty if none must.

        That is needed when etcd has lost writes, for example after a restore from a snapshot. The
        server whose copy has the latest lost write does it. Nobody serves until then, since seats
        that are in use would look free.
        """
        copies = [(each.brings, each.server) for each in (self.own, *self.peers) if each.brings]
        return max(copies)[1] if copies else ""

    @property
    def may_hold_key(self) -> bool:
        """Whether this server may have the master key.

        Normally the primary and the secondary may. While etcd lacks seats, only the server that
        must write them back from its local copy may, even if that is the tertiary.
        """
        if self.has_foreign_table or self.is_outsider:
            return False
        if self.repairer:
            return self.repairer == self.own.server
        return self.role is not Role.TERTIARY

    @property
    def is_primary_ready(self) -> bool:
        """Whether another server is the primary, runs, and has loaded the seat table.

        That server's own license must make it the primary, too.
        """
        primary = self.others.get(self.order[0])
        if primary is None or not primary.is_ready:
            return False
        return self.has_order_mismatch or primary.servers[0] == primary.server

    @property
    def is_primary_due(self) -> bool:
        """Whether the primary is back, and must become master because of PRIMARY_IS_MASTER.

        It is False until the etcd member on the primary's machine counts for etcd's quorum. After
        an earlier handover, the status would show one master and two standbys. An administrator
        would then think it safe to stop a standby, and etcd would lose its quorum.
        """
        is_wanted = self.own.primary_is_master and self.is_primary_ready
        return is_wanted and self.others[self.order[0]].has_vote

    @property
    def depends_on_master(self) -> bool:
        """Whether this server would lose its quorum with the master, although all three run.

        That happens while a license with a new SERVER line has reached only some servers, so that
        this server and the other standby do not name each other in their licenses.
        """
        if any(each.server != self.master for each in self.peers):
            return False
        master = self.others.get(self.master)
        return master is not None and any(
            server != self.master and server in self.others for server in master.servers
        )

    def _differing_parts(self, other: Presence) -> tuple[str, ...]:
        if other.served_digests:
            return differing_parts(self.own.served_digests, other.served_digests)
        return differing_parts(self.own.digests, other.digests)

    def differences(self) -> Iterator[str]:
        """Yield a warning for each difference between this server's files and another server's."""
        if self.has_foreign_table:
            yield "Another triad uses the same keys in etcd. Give this one its own --etcd-prefix."
        elif self.is_outsider:
            yield "The servers that run have licenses with other SERVER lines. This one waits."
        if self.has_order_mismatch:
            yield "License File SERVER line order mismatch. Using alphabetical order."
        for other in self.others.values():
            if {*other.servers}.isdisjoint(self.own.servers):
                if not (self.has_foreign_table or self.is_outsider):
                    yield f"{other.name} of another triad needs its own --etcd-prefix."
            elif parts := self._differing_parts(other):
                what = " and ".join(PARTS[part] for part in parts)
                yield (
                    f"The files differ: {other.name} has {what}."
                    " Copy the same files to all three servers, and run palserver reread."
                )
            if have_other_keys(self.own.digests, other.digests):
                yield (
                    f"The access keys differ on {other.name}. Start all three servers with"
                    " --access-keys, copy the same file to each, and run palserver reread."
                )
