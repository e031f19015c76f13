"""Decide when this server becomes master, how long it serves, and when it gives way.

`EtcdSession` makes the requests to etcd that these decisions need. The docstring of the package
shows how the conditions here work together, so that no seat is granted twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

from palserver import clock
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, NEVER
from palserver.store.base import Term
from palserver.triad.election.missing_servers import AbsentServers
from palserver.triad.election.roster import Roster
from palserver.triad.election.session import EtcdSession
from palserver.triad.etcd.background_loop import BackgroundLoop
from palserver.triad.etcd.client import Json
from palserver.triad.etcd.health import Health
from palserver.triad.replication.replica import Replica

PRIMARY_FIRST_S = 3.0
"""How long the secondary waits before it runs for master, so that the primary can win first."""

THIRD_FIRST_S = 5.0
"""How long two servers delay a new triad's first election for the third server.

The third may have been a single server before, whose held seats must not be granted again.
"""


class Election:
    """One server's part in the elections of a master.

    After each poll of etcd, `EtcdStore` calls `update_term` with what it has read, and then `act`.
    The order matters: the server has stopped serving before `act` gives the master key away.

    Attributes:
        roster: Which servers were running, and who was master, at the last poll.
        table_watch: The background task that keeps ``replica`` current on a standby. It locks the
            replica, so it must be stopped before this server writes as master.
        wake: Makes the server poll etcd now.
        fence: The condition that this server attaches to its writes as master. It makes etcd refuse
            them once the server has lost the master key. None while it is not master.
        valid_until: Until when this server's etcd lease surely lasts, by `clock.elapsed_s`. After
            that, ``roster`` may be outdated and another server may be master.
    """

    def __init__(
        self,
        session: EtcdSession,
        replica: Replica,
        roster: Roster,
        *,
        health: Health,
        absent_servers: AbsentServers,
        table_watch: BackgroundLoop,
        wake: Callable[[], None],
    ) -> None:
        self.session = session
        self.replica = replica
        self.roster = roster
        self.health = health
        self.absent_servers = absent_servers
        self.table_watch = table_watch
        self.wake = wake
        self.fence: Json | None = None
        self.valid_until = LONG_AGO
        self._awaited_term: asyncio.Future[Term] | None = None
        self._repair: asyncio.Task[None] | None = None
        self._is_read_only = False
        self._eligible_since = NEVER
        self._repair_needed_since = NEVER

    @property
    def is_master(self) -> bool:
        """Whether this server may grant and renew seats now.

        It is False as soon as this server's etcd lease may have ended, even if the server has not
        heard from etcd since.
        """
        # The clock is read here each time, because a timer would be too late when the process was
        # frozen. On waking, the process may handle a client's renewal before the timer. It must not
        # confirm that renewal, since a new master may have freed the seat meanwhile.
        return self.fence is not None and clock.elapsed_s() < self.valid_until

    @property
    def is_standby(self) -> bool:
        """Whether this server is neither master nor writing its local copy back to etcd."""
        return self.fence is None and self._repair is None

    def next_term(self) -> asyncio.Future[Term]:
        """Stop being master, and return a future that is set when this server is elected again.

        The future's result is the new term. The server takes part in elections only while the
        future is pending, so cancelling the future withdraws it.
        """
        self.fence = None
        self._awaited_term = asyncio.get_running_loop().create_future()
        return self._awaited_term

    def end_term(self) -> None:
        """Stop acting as master at once, without deleting the master key in etcd."""
        self.fence = None

    def close(self) -> None:
        """Stop serving, and cancel any writing of the local copy back to etcd."""
        self.end_term()
        if self._repair:
            self._repair.cancel()

    def update_term(self, roster: Roster) -> None:
        """Take note of the latest read of etcd, and stop being master if that is necessary.

        ``roster`` says which servers run and who has the master key. A master stops, for example,
        when it has lost the master key or the quorum. ``valid_until`` is set to the time until
        which this server's etcd lease now lasts.
        """
        self.roster = roster
        self.valid_until = self.session.valid_until
        self._repair_needed_since = (
            min(self._repair_needed_since, clock.elapsed_s()) if roster.repairer else NEVER
        )
        # A master needs the key, a second server, and a table that lacks nothing. The second server
        # is the license's rule: etcd may have a quorum of its own while only one server runs. And
        # while another server has seats that etcd has lost, they would look free here.
        may_serve = self.session.holds_key and roster.peers and not roster.repairer
        # A term is writable or read-only as a whole, so it also ends when etcd fills up or has room
        # again.
        if not may_serve or self._must_yield or self._is_read_only != self.health.is_full:
            self.end_term()

    async def act(self) -> None:
        """Take the next step of the election, after a poll of etcd. Raises EtcdError.

        The server runs for master, gives up the master key, or asks how long the present master's
        etcd lease still lasts.
        """
        session = self.session
        roster = self.roster
        token = roster.lineage.last_write.token
        was_last_master = token == session.token
        if self._repair:
            if self._repair.done():
                repair, self._repair = self._repair, None
                repair.result()
                self.wake()
        elif session.holds_key and (self._must_yield or self._holds_back):
            await session.release()
        elif roster.master and not session.holds_key:
            self._eligible_since = NEVER
            await session.observe_master(token)
        elif self._is_candidate():
            await self._run_for_master()
        elif not roster.master and was_last_master and session.released != token:
            # This server was the last master, has lost its key, and is no candidate. It says that
            # it has stopped, so that the next master need not wait for a whole etcd lease.
            await session.release()

    @property
    def _must_yield(self) -> bool:
        """Whether this server must give up the master key, if it has it.

        That is so if it may not be master at all, for example as the tertiary. It is also so if the
        license has PRIMARY_IS_MASTER, and the primary is ready to take over.
        """
        roster = self.roster
        if not roster.may_hold_key:
            return True
        # With PRIMARY_IS_MASTER the primary takes over when it is back. But lost seats must be
        # back in etcd first. And an election is a write: if etcd is full, nobody could follow this
        # master, and held seats would no longer be renewed.
        return roster.is_primary_due and not roster.repairer and not self.health.is_full

    @property
    def _holds_back(self) -> bool:
        """Whether this server must not become master, because a single server grants its seats.

        That happens when one of the triad's three machines runs with a license for one server. The
        result is False if this server is already master, and while lost seats must be written back
        to etcd.
        """
        return bool(self.absent_servers.lone.names) and not (self.fence or self.roster.repairer)

    def _is_candidate(self) -> bool:
        """Whether this server may try to take the master key now.

        It needs the master key in order to serve, or to write its local copy back to an etcd that
        has lost seats.
        """
        roster = self.roster
        session = self.session
        now = clock.elapsed_s()
        token = roster.lineage.last_write.token
        wants_term = self._awaited_term is not None and not self._awaited_term.done()
        # That the master key is absent is not enough: its last holder may not know that yet, and
        # still be serving. `EtcdSession.vacant_at` says how long to wait.
        is_free = session.holds_key or session.is_vacant(token)
        if (
            not (wants_term and is_free and roster.peers and roster.may_hold_key)
            or self._holds_back
        ):
            self._eligible_since = NEVER
            return False
        if roster.repairer:
            # `is_free` proves nothing here:
            # 1. A server becomes master after a snapshot of etcd was taken.
            # 2. etcd is restored from the snapshot, and so knows nothing of that master.
            # 3. The master has not reached etcd since, and serves until its own deadline.
            # If the copy were written back at once, a second master would begin beside that one. So
            # wait for a whole etcd lease, unless the last master was this very server: in this run,
            # or as a single server.
            copied = self.replica.lineage
            was_last_master = copied.last_write.token == session.token or not copied.meta.servers
            return was_last_master or now >= self._repair_needed_since + session.lease_s
        self._eligible_since = min(self._eligible_since, now)
        # While this server had no quorum, another one may have begun to serve alone.
        if not self.absent_servers.has_asked:
            return False
        # Without a token, this is the first election of the triad.
        if not token and not self._may_start_empty(now - self._eligible_since):
            return False
        lets_primary_go_first = roster.role is Role.SECONDARY and (
            roster.is_primary_ready or not token
        )
        if (
            lets_primary_go_first
            and not session.holds_key
            and now < self._eligible_since + PRIMARY_FIRST_S
        ):
            return False
        # A standby whose watch is behind lacks the last grants, and would grant those seats again.
        return (
            self.replica.stored is not None
            and self.replica.lineage.last_write == roster.lineage.last_write
        )

    def _may_start_empty(self, waited_s: float) -> bool:
        """Return whether a new triad may elect its first master, with an empty seat table.

        When a site grows from one server to three, programs still hold seats from the old server.
        If the two new servers began without it, they would grant those seats a second time.

        So the result is False while a server is missing that is known to have granted seats. Any
        other missing server is first asked for its status, and gets 5 s to join. ``waited_s`` is
        how long this server has waited so far.
        """
        roster = self.roster
        absent_servers = self.absent_servers
        if roster.awaited or not absent_servers.with_table.isdisjoint(roster.own.servers):
            return False
        return not roster.absent or waited_s >= THIRD_FIRST_S

    async def _run_for_master(self) -> None:
        """Try to take the master key, and begin to serve if that succeeds.

        If etcd has lost seats, the server instead starts to write its local copy back to etcd.
        """
        session = self.session
        replica = self.replica
        own = self.roster.own
        found = self.roster.lineage
        # A full etcd cannot store an election. The holder of the key goes on under its old term
        # number, and only renews the held seats.
        if self.health.is_full:
            if session.holds_key and not self.roster.repairer:
                self._begin_term(is_read_only=True)
            return
        # The watch would apply this election's rows a second time, and its lock would keep the new
        # master from writing.
        await self.table_watch.stop()
        # Clients ignore a master whose term is below one that they have seen. After a restore the
        # local copy knows a later term than etcd, and if the copy is from a backup too, clients
        # know still later ones. So do the clients of a server that has served alone.
        term = max(found.last_write.term, replica.lineage.last_write.term)
        term = max(term, self.absent_servers.lone_term) + 1
        # A copy that names no servers is the table of a single server. It was never in etcd, so
        # etcd lacks it without having been restored.
        is_restored = self.roster.repairer and replica.lineage.meta.servers
        if is_restored:
            term = max(term, replica.lineage.term_after_restore(clock.wall_s()))
        lineage = found.elected(term, own.servers, clock.wall_s(), replica.lineage.meta)
        # A usage report warns if it lacks the history of a listed master. A server that only
        # restores etcd grants nothing, so it is not listed. A former single server is listed, since
        # it has granted seats before.
        if own.history and not is_restored:
            lineage = lineage.served_by(own.history, own.name, clock.wall_s())
        if self.roster.repairer:
            replica.expect_repair(found.last_write, lineage.last_write.token)
        if not await session.elect(own.server, found, lineage):
            self.wake()
        elif self.roster.repairer:
            self._repair = asyncio.create_task(
                replica.repair(found.last_write, lineage, session.fence())
            )
            self._repair.add_done_callback(lambda _: self.wake())
        elif replica.lineage.last_write == found.last_write:
            # The replica has exactly the table that the election continues. Its watch is stopped,
            # so it gets the election's own rows from here.
            replica.apply(lineage.rows())
            self.roster = replace(self.roster, master=own.server, lineage=lineage)
            self._begin_term(is_read_only=False)

    def _begin_term(self, *, is_read_only: bool) -> None:
        """Make this server master, after it has got the master key.

        The future from `next_term` gets the new term, with a copy of the seat table. With
        ``is_read_only``, the master only renews held seats, because etcd is out of space. Nothing
        happens if this server's etcd lease may have ended meanwhile.
        """
        stored = self.replica.stored
        number = self.replica.lineage.last_write.term
        # The answer to an election can come so late that this server's lease has ended, and another
        # server is master by now.
        is_in_time = clock.elapsed_s() < self.valid_until
        if stored and is_in_time and self._awaited_term and not self._awaited_term.done():
            self.fence = self.session.fence()
            self._is_read_only = is_read_only
            # A copy, since the master's table gets each grant before etcd has it. The replica must
            # have only what is stored, or a later term would begin with grants that etcd lacks.
            table = stored.table.without(())
            self._awaited_term.set_result(
                Term(number=number, table=table, is_read_only=is_read_only)
            )
