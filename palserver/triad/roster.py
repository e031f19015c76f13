"""Which servers of a triad are present, and what follows from that: quorum, roles and repairs.

This module does no I/O. `Session.read` makes a new `Roster` in each round.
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
    """What a server tells the others about itself while it runs. The members are a stored format.

    Attributes:
        server: The id of its SERVER line, which stays the same in a later license.
        name: Its ``port@host``. If the line has no port, this has the one that it has taken.
        servers: The ids of the three SERVER lines of its license, in their order.
        alphabetical: The same ids, sorted by host.
        primary_is_master: Its license has the keyword PRIMARY_IS_MASTER.
        digests: Digests of its files, as release 0.3.0 would serve them. All releases compare
            these.
        served_digests: Digests of what it really serves, with rival orders. Empty up to 0.3.0.
        history: The id of its usage history.
        is_ready: It has loaded the table, and could take over.
        has_vote: The etcd member on its machine votes, or it has none. Up to 0.5.0 always true.
        brings: The term and number of the last write in its local copy, if etcd lacks that write.
            It asks for a repair with this.
        awaits: Before the first election, the absent servers that it has seen with a seat table.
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
        """Return the stored value."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> Presence:
        """Read a stored value. A later version may add members."""
        members = json.loads(value)
        return cls(
            **{each.name: members[each.name] for each in fields(cls) if each.name in members}
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Roster:
    """The triad as one server has last read it from etcd.

    Attributes:
        own: That server.
        others: All other servers that are present, by `Presence.server`.
        master: The server that holds the master key; empty if none does.
        joined: All servers that have ever been present.
        lineage: Which writes the table in etcd has.
    """

    own: Presence
    others: Mapping[str, Presence] = field(default_factory=dict)
    master: str = ""
    joined: Collection[str] = ()
    lineage: Lineage = field(default_factory=Lineage)

    @property
    def peers(self) -> list[Presence]:
        """The present servers that are in this server's license, and have it in theirs.

        One peer makes a quorum. Both licenses must agree, so that a machine which a newer license
        has replaced finds no quorum with its old one.
        """
        named = [each for each in self.others.values() if each.server in self.own.servers]
        return [each for each in named if self.own.server in each.servers]

    @property
    def absent(self) -> list[str]:
        """The other servers of this license that are not present."""
        return [each for each in self.own.servers if each not in {self.own.server, *self.others}]

    @property
    def awaited(self) -> list[str]:
        """The servers whose seats a new triad must have before it elects its first master."""
        if self.lineage.last_write.token or self.repairer:
            return []
        awaits = {server for each in (self.own, *self.peers) for server in each.awaits}
        return [each for each in self.own.servers if each in awaits]

    @property
    def is_outsider(self) -> bool:
        """Whether others run, but none as a peer: this server was replaced, or comes too early."""
        return bool(self.others) and not self.peers

    @property
    def has_order_mismatch(self) -> bool:
        """Whether a peer has the same SERVER lines in another order."""
        own = self.own.servers
        return any(each.servers != own and {*each.servers} == {*own} for each in self.peers)

    @property
    def has_other_keys(self) -> bool:
        """Whether the master is another server, and its access keys differ."""
        master = self.others.get(self.master)
        return master is not None and have_other_keys(self.own.digests, master.digests)

    @property
    def order(self) -> list[str]:
        """The primary, the secondary and the tertiary.

        If the licenses list the servers in different orders, two could take themselves for the
        primary. So all then use the alphabetical order.
        """
        return self.own.alphabetical if self.has_order_mismatch else self.own.servers

    def role_of(self, server: str) -> Role | None:
        """Return None for a server that is not in this license."""
        return dict(zip(self.order, Role, strict=True)).get(server)

    @property
    def role(self) -> Role:
        """The role of this server."""
        return list(Role)[self.order.index(self.own.server)]

    @property
    def has_foreign_table(self) -> bool:
        """Whether the table in etcd belongs to another triad, with no server of this license.

        That happens if two triads are given the same prefix. This server must then neither serve
        from the table nor copy it.

        A triad whose ports have all changed looks the same. It is recognized by the usage history
        of a server that has been the table's master, unless a server with an old line still runs.
        """
        meta = self.lineage.meta
        owners = {*meta.servers}
        if not owners or not owners.isdisjoint(self.own.servers):
            return False
        was_master = any(each.history in meta.masters for each in (self.own, *self.peers))
        return not was_master or not owners.isdisjoint(self.others)

    @property
    def repairer(self) -> str:
        """The server that must repair etcd; empty if etcd lacks nothing.

        Of the servers whose copy has writes that etcd lacks, it is the one with the latest write.
        Nobody serves while there is one, since seats that are in use would look free.
        """
        copies = [(each.brings, each.server) for each in (self.own, *self.peers) if each.brings]
        return max(copies)[1] if copies else ""

    @property
    def may_hold_key(self) -> bool:
        """Whether this server may have the master key, to serve or to repair.

        The tertiary never serves. But it may have the latest copy, and then it repairs.
        """
        if self.has_foreign_table or self.is_outsider:
            return False
        if self.repairer:
            return self.repairer == self.own.server
        return self.role is not Role.TERTIARY

    @property
    def is_primary_ready(self) -> bool:
        """Whether another server is the primary, also by its own license, and could take over."""
        primary = self.others.get(self.order[0])
        if primary is None or not primary.is_ready:
            return False
        return self.has_order_mismatch or primary.servers[0] == primary.server

    @property
    def is_primary_due(self) -> bool:
        """Whether this server, as master, must hand over to the primary for PRIMARY_IS_MASTER.

        That waits until the primary's etcd member votes. The status would otherwise show one master
        and two standbys, although the triad could lose neither standby.
        """
        is_wanted = self.own.primary_is_master and self.is_primary_ready
        return is_wanted and self.others[self.order[0]].has_vote

    @property
    def depends_on_master(self) -> bool:
        """Whether a third server runs, but only the master makes a quorum with this server.

        That happens while the SERVER lines of a new license have reached only some of the servers.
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
        """Yield a warning for each difference between this server's files and those of others."""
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
