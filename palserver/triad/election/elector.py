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
from palserver.store.base import MasterTerm
from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.election.roster import ClusterState
from palserver.triad.election.session import EtcdSession
from palserver.triad.etcd.background_loop import RepeatingTask
from palserver.triad.etcd.client import Json
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.replication.replica import SeatTableReplica

PRIMARY_HEAD_START_S = 3.0
"""How long the secondary waits before it runs for master, so that the primary can win first."""

BOOTSTRAP_DELAY_S = 5.0
"""How long two servers delay a new triad's first election for the third server.

The third may have been a single server before, whose held seats must not be granted again.
"""


class MasterElector:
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
        replica: SeatTableReplica,
        cluster: ClusterState,
        *,
        etcd_health: EtcdHealthMonitor,
        prober: MissingServerProber,
        table_watch: RepeatingTask,
        request_poll: Callable[[], None],
    ) -> None:
        self.session = session
        self.replica = replica
        self.cluster = cluster
        self.etcd_health = etcd_health
        self.prober = prober
        self.table_watch = table_watch
        self.request_poll = request_poll
        self.fence: Json | None = None
        self.lease_valid_until = LONG_AGO
        self._term_future: asyncio.Future[MasterTerm] | None = None
        self._repair_task: asyncio.Task[None] | None = None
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
        return self.fence is not None and clock.elapsed_s() < self.lease_valid_until

    @property
    def is_standby(self) -> bool:
        """Whether this server is neither master nor writing its local copy back to etcd."""
        return self.fence is None and self._repair_task is None

    def next_term(self) -> asyncio.Future[MasterTerm]:
        """Stop being master, and return a future that is set when this server is elected again.

        The future's result is the new term. The server takes part in elections only while the
        future is pending, so cancelling the future withdraws it.
        """
        self.fence = None
        self._term_future = asyncio.get_running_loop().create_future()
        return self._term_future

    def step_down(self) -> None:
        """Stop acting as master at once, without deleting the master key in etcd."""
        self.fence = None

    def close(self) -> None:
        """Stop serving, and cancel any writing of the local copy back to etcd."""
        self.step_down()
        if self._repair_task:
            self._repair_task.cancel()

    def update_cluster_state(self, cluster: ClusterState) -> None:
        """Take note of the latest read of etcd, and stop being master if that is necessary.

        ``roster`` says which servers run and who has the master key. A master stops, for example,
        when it has lost the master key or the quorum. ``valid_until`` is set to the time until
        which this server's etcd lease now lasts.
        """
        self.cluster = cluster
        self.lease_valid_until = self.session.valid_until
        self._repair_needed_since = (
            min(self._repair_needed_since, clock.elapsed_s()) if cluster.repair_source else NEVER
        )
        # A master needs the key, a second server, and a table that lacks nothing. The second server
        # is the license's rule: etcd may have a quorum of its own while only one server runs. And
        # while another server has seats that etcd has lost, they would look free here.
        may_serve = self.session.holds_master_key and cluster.peers and not cluster.repair_source
        # A term is writable or read-only as a whole, so it also ends when etcd fills up or has room
        # again.
        if (
            not may_serve
            or self._must_release_key
            or self._is_read_only != self.etcd_health.is_full
        ):
            self.step_down()

    async def run_cycle(self) -> None:
        """Take the next step of the election, after a poll of etcd. Raises EtcdError.

        The server runs for master, gives up the master key, or asks how long the present master's
        etcd lease still lasts.
        """
        session = self.session
        roster = self.cluster
        token = roster.lineage.last_write.token
        was_last_master = token == session.election_token
        if self._repair_task:
            if self._repair_task.done():
                repair, self._repair_task = self._repair_task, None
                repair.result()
                self.request_poll()
        elif session.holds_master_key and (
            self._must_release_key or self._is_blocked_by_standalone
        ):
            await session.release_master_key()
        elif roster.master and not session.holds_master_key:
            self._eligible_since = NEVER
            await session.check_master_lease(token)
        elif self._is_candidate():
            await self._run_for_master()
        elif not roster.master and was_last_master and session.released_token != token:
            # This server was the last master, has lost its key, and is no candidate. It says that
            # it has stopped, so that the next master need not wait for a whole etcd lease.
            await session.release_master_key()

    @property
    def _must_release_key(self) -> bool:
        """Whether this server must give up the master key, if it has it.

        That is so if it may not be master at all, for example as the tertiary. It is also so if the
        license has PRIMARY_IS_MASTER, and the primary is ready to take over.
        """
        roster = self.cluster
        if not roster.may_hold_master_key:
            return True
        # With PRIMARY_IS_MASTER the primary takes over when it is back. But lost seats must be
        # back in etcd first. And an election is a write: if etcd is full, nobody could follow this
        # master, and held seats would no longer be renewed.
        return roster.should_fail_back and not roster.repair_source and not self.etcd_health.is_full

    @property
    def _is_blocked_by_standalone(self) -> bool:
        """Whether this server must not become master, because a single server grants its seats.

        That happens when one of the triad's three machines runs with a license for one server. The
        result is False if this server is already master, and while lost seats must be written back
        to etcd.
        """
        return bool(self.prober.standalone_tracker.servers) and not (
            self.fence or self.cluster.repair_source
        )

    def _is_candidate(self) -> bool:
        """Whether this server may try to take the master key now.

        It needs the master key in order to serve, or to write its local copy back to an etcd that
        has lost seats.
        """
        roster = self.cluster
        session = self.session
        now = clock.elapsed_s()
        token = roster.lineage.last_write.token
        wants_term = self._term_future is not None and not self._term_future.done()
        # That the master key is absent is not enough: its last holder may not know that yet, and
        # still be serving. `EtcdSession.vacant_at` says how long to wait.
        is_free = session.holds_master_key or session.is_takeover_safe(token)
        if (
            not (wants_term and is_free and roster.peers and roster.may_hold_master_key)
            or self._is_blocked_by_standalone
        ):
            self._eligible_since = NEVER
            return False
        if roster.repair_source:
            # `is_free` proves nothing here:
            # 1. A server becomes master after a snapshot of etcd was taken.
            # 2. etcd is restored from the snapshot, and so knows nothing of that master.
            # 3. The master has not reached etcd since, and serves until its own deadline.
            # If the copy were written back at once, a second master would begin beside that one. So
            # wait for a whole etcd lease, unless the last master was this very server: in this run,
            # or as a single server.
            copied = self.replica.lineage
            was_last_master = (
                copied.last_write.token == session.election_token or not copied.meta.servers
            )
            return was_last_master or now >= self._repair_needed_since + session.lease_ttl_s
        self._eligible_since = min(self._eligible_since, now)
        # While this server had no quorum, another one may have begun to serve alone.
        if not self.prober.has_probed:
            return False
        # Without a token, this is the first election of the triad.
        if not token and not self._may_bootstrap(now - self._eligible_since):
            return False
        lets_primary_go_first = roster.role is Role.SECONDARY and (
            roster.is_primary_ready or not token
        )
        if (
            lets_primary_go_first
            and not session.holds_master_key
            and now < self._eligible_since + PRIMARY_HEAD_START_S
        ):
            return False
        # A standby whose watch is behind lacks the last grants, and would grant those seats again.
        return (
            self.replica.cache is not None
            and self.replica.lineage.last_write == roster.lineage.last_write
        )

    def _may_bootstrap(self, waited_s: float) -> bool:
        """Return whether a new triad may elect its first master, with an empty seat table.

        When a site grows from one server to three, programs still hold seats from the old server.
        If the two new servers began without it, they would grant those seats a second time.

        So the result is False while a server is missing that is known to have granted seats. Any
        other missing server is first asked for its status, and gets 5 s to join. ``waited_s`` is
        how long this server has waited so far.
        """
        roster = self.cluster
        absent_servers = self.prober
        if roster.required_for_bootstrap or not absent_servers.previous_masters.isdisjoint(
            roster.local.servers
        ):
            return False
        return not roster.missing_servers or waited_s >= BOOTSTRAP_DELAY_S

    async def _run_for_master(self) -> None:
        """Try to take the master key, and begin to serve if that succeeds.

        If etcd has lost seats, the server instead starts to write its local copy back to etcd.
        """
        session = self.session
        replica = self.replica
        own = self.cluster.local
        found = self.cluster.lineage
        # A full etcd cannot store an election. The holder of the key goes on under its old term
        # number, and only renews the held seats.
        if self.etcd_health.is_full:
            if session.holds_master_key and not self.cluster.repair_source:
                self._begin_term(is_read_only=True)
            return
        # The watch would apply this election's rows a second time, and its lock would keep the new
        # master from writing.
        await self.table_watch.stop()
        # Clients ignore a master whose term is below one that they have seen. After a restore the
        # local copy knows a later term than etcd, and if the copy is from a backup too, clients
        # know still later ones. So do the clients of a server that has served alone.
        term = max(found.last_write.term, replica.lineage.last_write.term)
        term = max(term, self.prober.max_standalone_term) + 1
        # A copy that names no servers is the table of a single server. It was never in etcd, so
        # etcd lacks it without having been restored.
        is_restored = self.cluster.repair_source and replica.lineage.meta.servers
        if is_restored:
            term = max(term, replica.lineage.term_after_restore(clock.wall_s()))
        lineage = found.with_new_term(term, own.servers, clock.wall_s(), replica.lineage.meta)
        # A usage report warns if it lacks the history of a listed master. A server that only
        # restores etcd grants nothing, so it is not listed. A former single server is listed, since
        # it has granted seats before.
        if own.history and not is_restored:
            lineage = lineage.with_master(own.history, own.name, clock.wall_s())
        if self.cluster.repair_source:
            replica.record_repair_attempt(found.last_write, lineage.last_write.token)
        if not await session.acquire_master_key(own.server, found, lineage):
            self.request_poll()
        elif self.cluster.repair_source:
            self._repair_task = asyncio.create_task(
                replica.repair(found.last_write, lineage, session.fencing_condition())
            )
            self._repair_task.add_done_callback(lambda _: self.request_poll())
        elif replica.lineage.last_write == found.last_write:
            # The replica has exactly the table that the election continues. Its watch is stopped,
            # so it gets the election's own rows from here.
            replica.apply(lineage.to_rows())
            self.cluster = replace(self.cluster, master=own.server, lineage=lineage)
            self._begin_term(is_read_only=False)

    def _begin_term(self, *, is_read_only: bool) -> None:
        """Make this server master, after it has got the master key.

        The future from `next_term` gets the new term, with a copy of the seat table. With
        ``is_read_only``, the master only renews held seats, because etcd is out of space. Nothing
        happens if this server's etcd lease may have ended meanwhile.
        """
        stored = self.replica.cache
        number = self.replica.lineage.last_write.term
        # The answer to an election can come so late that this server's lease has ended, and another
        # server is master by now.
        is_in_time = clock.elapsed_s() < self.lease_valid_until
        if stored and is_in_time and self._term_future and not self._term_future.done():
            self.fence = self.session.fencing_condition()
            self._is_read_only = is_read_only
            # A copy, since the master's table gets each grant before etcd has it. The replica must
            # have only what is stored, or a later term would begin with grants that etcd lacks.
            table = stored.table.copy_without(())
            self._term_future.set_result(
                MasterTerm(number=number, table=table, is_read_only=is_read_only)
            )
