"""Which servers of a triad are running, and the conclusions that a server draws from that.

A `ClusterState` tells whether there is a quorum, which role each server has, and which server must bring
back seats that etcd has lost. This module does no I/O. `EtcdSession.read` makes a new `ClusterState` at
each poll of etcd.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass, field, fields

from palserver.model.digests import CONFIG_PARTS, access_keys_differ, differing_parts
from palserver.model.roles import Role
from palserver.triad.replication.lineage import SeatTableLineage


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedServerInfo:
    """What a running server writes to etcd about itself, for the other two servers to read.

    The fields are stored as JSON that other releases read, so they must keep their names.

    Attributes:
        server: The server's id, such as ``27000@0a1b2c3d4e5f``: the port and host ID of its SERVER
            line.
        name: Its ``port@host``, with the port on which it really listens.
        servers: The ids of the three servers in its license, in the order of the SERVER lines.
        alphabetical: The same ids, sorted by host name.
        primary_is_master: Whether its license has the keyword PRIMARY_IS_MASTER.
        digests: Hashes of its settings, license and options file. The servers compare them, and
            warn if they differ. They are computed as in release 0.3.0, which served fewer license
            lines, so that a server of that release sees no false difference.
        served_digests: Such hashes computed from all license lines that the server serves. Releases
            up to 0.3.0 leave this empty.
        history: The id of its usage history file.
        is_ready: Whether it has loaded the current seat table.
        has_vote: False while the etcd member on its machine does not count for etcd's quorum.
            Releases up to 0.5.0 do not report this, and are taken as True.
        brings: Normally empty. When etcd has lost data that the server's local copy still has, this
            identifies the copy's last write, as ``[term, number of the write]``. No server grants
            seats until such a copy has been written back to etcd.
        awaits: The ids of servers that must join before a new triad elects its first master,
            because they have granted seats before, for example as a single server. It is empty
            after that election.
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
        """Return the JSON that this server writes to etcd to tell the others about itself."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> PublishedServerInfo:
        """Parse the JSON that a server has written to etcd about itself; ignore unknown fields."""
        members = json.loads(value)
        return cls(
            **{each.name: members[each.name] for each in fields(cls) if each.name in members}
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    """Which servers were running, and who was master, when one server last read etcd.

    Attributes:
        own: This server.
        others: The other running servers, by their ids.
        master: The id of the server that has the master key; empty if none has.
        joined: The ids of all servers that have ever run in this triad.
        lineage: Which writes the seat table in etcd has.
    """

    local: PublishedServerInfo
    other_servers: Mapping[str, PublishedServerInfo] = field(default_factory=dict)
    master: str = ""
    ever_joined: Collection[str] = ()
    lineage: SeatTableLineage = field(default_factory=SeatTableLineage)

    @property
    def peers(self) -> list[PublishedServerInfo]:
        """The other running servers with which this server can form a quorum.

        A server counts only if its license and this server's license name each other. For example,
        a machine that was replaced may still run with the old license. The new license of the other
        servers does not name it, so it has no peers and cannot serve.
        """
        named = [each for each in self.other_servers.values() if each.server in self.local.servers]
        return [each for each in named if self.local.server in each.servers]

    @property
    def missing_servers(self) -> list[str]:
        """The ids of the other servers of this license that are down, or cut off from etcd."""
        return [
            each
            for each in self.local.servers
            if each not in {self.local.server, *self.other_servers}
        ]

    @property
    def required_for_bootstrap(self) -> list[str]:
        """The ids of the servers that must join a new triad before it may elect its first master.

        When a site grows from one server to three, programs still hold seats from the old single
        server. If the two new servers began without it, they would grant those seats a second time.
        So the list has each server that has not joined and whose status has shown that it has been
        master. The list is empty once the triad has had a master.
        """
        if self.lineage.last_write.token or self.repair_source:
            return []
        awaits = {server for each in (self.local, *self.peers) for server in each.awaits}
        return [each for each in self.local.servers if each in awaits]

    @property
    def is_excluded_by_license(self) -> bool:
        """Whether other servers run, but none of them can form a quorum with this server.

        A quorum needs two servers whose licenses name each other. That fails when this server has
        been replaced by another machine, or when it is new and the others still have the old
        license.
        """
        return bool(self.other_servers) and not self.peers

    @property
    def has_order_mismatch(self) -> bool:
        """Whether another server's license has the same SERVER lines in another order."""
        own = self.local.servers
        return any(each.servers != own and {*each.servers} == {*own} for each in self.peers)

    @property
    def has_access_key_mismatch(self) -> bool:
        """Whether another server is master, and accepts other access keys than this server."""
        master = self.other_servers.get(self.master)
        return master is not None and access_keys_differ(self.local.digests, master.digests)

    @property
    def role_order(self) -> list[str]:
        """The ids of the primary, the secondary and the tertiary, in that order.

        This is normally the order of the SERVER lines. If the servers' licenses have those lines in
        different orders, two servers could each take the role of primary. In that case, all servers
        sort the lines by host name.
        """
        return self.local.alphabetical if self.has_order_mismatch else self.local.servers

    def get_role(self, server: str) -> Role | None:
        """Return the role of the server with this id; None if this license does not name it."""
        return dict(zip(self.role_order, Role, strict=True)).get(server)

    @property
    def role(self) -> Role:
        """The role of this server."""
        return list(Role)[self.role_order.index(self.local.server)]

    @property
    def has_foreign_table(self) -> bool:
        """Whether the seat table in etcd belongs to another triad.

        That happens when two triads are given the same key prefix in etcd. This server must then
        neither serve from the table nor copy it. The table records the ids of the three servers
        that use it, and normally counts as foreign if none of them is in this server's license.
        """
        # A server's id includes its port, so a triad that has changed all three ports finds only
        # unknown ids too. The table is still its own if one of its running servers has been the
        # table's master, and no server with one of the recorded ids is running.
        meta = self.lineage.meta
        owners = {*meta.servers}
        if not owners or not owners.isdisjoint(self.local.servers):
            return False
        was_master = any(each.history in meta.masters for each in (self.local, *self.peers))
        return not was_master or not owners.isdisjoint(self.other_servers)

    @property
    def repair_source(self) -> str:
        """The id of the server that must write its local copy back to etcd; empty if none must.

        That is needed when etcd has lost writes, for example after a restore from a snapshot. The
        server whose copy has the latest lost write does it. Nobody serves until then, since seats
        that are in use would look free.
        """
        copies = [(each.brings, each.server) for each in (self.local, *self.peers) if each.brings]
        return max(copies)[1] if copies else ""

    @property
    def may_hold_master_key(self) -> bool:
        """Whether this server may have the master key.

        Normally the primary and the secondary may. When etcd has lost seats, for example after a
        restore from a backup, one server writes them back from its local copy. During that time
        only that server may have the master key, even if it is the tertiary.
        """
        if self.has_foreign_table or self.is_excluded_by_license:
            return False
        if self.repair_source:
            return self.repair_source == self.local.server
        return self.role is not Role.TERTIARY

    @property
    def is_primary_ready(self) -> bool:
        """Whether another server is the primary, is running, and has loaded the seat table.

        That server must also regard itself as the primary. It may not, if its license has other
        SERVER lines than this server's license.
        """
        primary = self.other_servers.get(self.role_order[0])
        if primary is None or not primary.is_ready:
            return False
        return self.has_order_mismatch or primary.servers[0] == primary.server

    @property
    def should_fail_back(self) -> bool:
        """Whether the license has PRIMARY_IS_MASTER, and the primary is ready to take over.

        The primary is ready when it runs, has loaded the seat table, and has a working etcd member
        on its machine. On the primary itself, the result is False.
        """
        # After a handover, the status shows one master and two standbys, so an administrator may
        # stop a standby. If the primary's etcd member did not work yet, only one member would be
        # left, and etcd would lose its quorum.
        is_wanted = self.local.primary_is_master and self.is_primary_ready
        return is_wanted and self.other_servers[self.role_order[0]].has_vote

    @property
    def is_master_member_down(self) -> bool:
        """Whether another server is master, and its etcd member does not count for etcd's quorum.

        A server can become master before its own etcd member works, because it also reaches etcd
        through the other two members. etcd then loses its quorum if either of those two stops.
        """
        master = self.other_servers.get(self.master)
        return master is not None and not master.has_vote

    @property
    def needs_master_for_quorum(self) -> bool:
        """Whether this server would have no quorum if the master stopped, although all three run.

        That happens while a license with a new SERVER line has reached only some servers, so that
        this server and the other standby do not name each other in their licenses.
        """
        if any(each.server != self.master for each in self.peers):
            return False
        master = self.other_servers.get(self.master)
        return master is not None and any(
            server != self.master and server in self.other_servers for server in master.servers
        )

    def _compare_digests(self, other: PublishedServerInfo) -> tuple[str, ...]:
        if other.served_digests:
            return differing_parts(self.local.served_digests, other.served_digests)
        return differing_parts(self.local.digests, other.digests)

    def mismatch_warnings(self) -> Iterator[str]:
        """Yield a warning for each difference between this server's files and another server's."""
        if self.has_foreign_table:
            yield "Another triad uses the same keys in etcd. Give this one its own --etcd-prefix."
        elif self.is_excluded_by_license:
            yield "The servers that run have licenses with other SERVER lines. This one waits."
        if self.has_order_mismatch:
            yield "License File SERVER line order mismatch. Using alphabetical order."
        for other in self.other_servers.values():
            if {*other.servers}.isdisjoint(self.local.servers):
                if not (self.has_foreign_table or self.is_excluded_by_license):
                    yield f"{other.name} of another triad needs its own --etcd-prefix."
            elif parts := self._compare_digests(other):
                what = " and ".join(CONFIG_PARTS[part] for part in parts)
                yield (
                    f"The files differ: {other.name} has {what}."
                    " Copy the same files to all three servers, and run palserver reread."
                )
            if access_keys_differ(self.local.digests, other.digests):
                yield (
                    f"The access keys differ on {other.name}. Start all three servers with"
                    " --access-keys, copy the same file to each, and run palserver reread."
                )
