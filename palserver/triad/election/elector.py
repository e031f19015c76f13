"""Decide when this server runs for master and when it steps down.

`EtcdSession` performs the etcd requests. See `palserver.triad` for how these rules together prevent
a seat from being granted twice.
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
"""How long the secondary waits before running for master, so that the primary can win."""

BOOTSTRAP_DELAY_S = 5.0
"""How long a new triad's first election waits for the third server.

That server may have run standalone, and its held seats must not be granted again.
"""


class MasterElector:
    """Runs one server's side of the master election.

    On each poll, `EtcdStore` calls `update_cluster_state` and then `run_cycle`. The order ensures
    that the server steps down before it releases the master key.

    Attributes:
        cluster: The cluster state as of the last poll.
        table_watch: The task that keeps ``replica`` current on a standby. It holds the replica's
            lock, so it must be stopped before this server writes as master.
        lease_valid_until: The `clock.elapsed_s` time after which the etcd lease may have expired.
            From then on, ``cluster`` may be stale and another server may be master.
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
        """Start as a standby, which does not run for master until `next_term` is called."""
        self.session = session
        self.replica = replica
        self.cluster = cluster
        self.etcd_health = etcd_health
        self.prober = prober
        self.table_watch = table_watch
        self.request_poll = request_poll
        # The etcd condition that rejects a deposed master's writes. None unless master.
        self.fence: Json | None = None
        self.lease_valid_until = LONG_AGO
        # Resolves when this server is elected.
        self._term_future: asyncio.Future[MasterTerm] | None = None
        # Writes the local copy back to etcd after data loss.
        self._repair_task: asyncio.Task[None] | None = None
        self._is_read_only = False
        # The start times of the delays that precede an election.
        self._eligible_since = NEVER
        self._repair_needed_since = NEVER

    @property
    def is_master(self) -> bool:
        """Whether this server may grant and renew seats now.

        Becomes False as soon as the etcd lease may have expired, even if etcd is unreachable.
        """
        # Check the clock instead of using a timer. After a pause, the process could handle a
        # client's renewal before the timer fires, and confirm a seat that a new master has freed.
        return self.fence is not None and clock.elapsed_s() < self.lease_valid_until

    @property
    def is_standby(self) -> bool:
        """Whether this server is neither master nor repairing etcd."""
        return self.fence is None and self._repair_task is None

    def next_term(self) -> asyncio.Future[MasterTerm]:
        """Step down, and return a future for the next term that this server wins.

        The server is a candidate only while the future is pending, so canceling it withdraws.
        """
        self.fence = None
        self._term_future = asyncio.get_running_loop().create_future()
        return self._term_future

    def step_down(self) -> None:
        """Stop serving immediately, without releasing the master key."""
        self.fence = None

    def close(self) -> None:
        """Step down, and cancel any repair in progress."""
        self.step_down()
        if self._repair_task:
            self._repair_task.cancel()

    def update_cluster_state(self, cluster: ClusterState) -> None:
        """Record the latest state from etcd, and step down if this server may no longer serve."""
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
        """Take the next election step after a poll. Raises EtcdError.

        Depending on the cluster state, the server releases the master key (the leader lock),
        monitors the current master's lease, or runs for master. It does none of these while it is
        restoring lost data to etcd.
        """
        session = self.session
        cluster = self.cluster
        token = cluster.lineage.last_write.token
        was_last_master = token == session.election_token
        if self._repair_task:
            if self._repair_task.done():
                task, self._repair_task = self._repair_task, None
                task.result()  # Propagate any error.
                self.request_poll()
        elif session.holds_master_key and (
            self._must_release_key or self._is_blocked_by_standalone
        ):
            await session.release_master_key()
        elif cluster.master and not session.holds_master_key:
            self._eligible_since = NEVER
            await session.check_master_lease(token)
        elif self._is_candidate():
            await self._run_for_master()
        elif not cluster.master and was_last_master and session.released_token != token:
            # This server lost the key and cannot run again. Announce that it has stopped serving,
            # so that its successor need not wait a full lease TTL.
            await session.release_master_key()

    @property
    def _must_release_key(self) -> bool:
        """Whether this server must release the master key (the leader lock), if it holds it.

        It must if it is ineligible, or to fail back to the primary under PRIMARY_IS_MASTER.
        """
        cluster = self.cluster
        if not cluster.may_hold_master_key:
            return True
        # Postpone the failback while etcd has lost data or is full. A full etcd cannot record an
        # election, so there would be no master to renew the held seats.
        return (
            cluster.should_fail_back and not cluster.repair_source and not self.etcd_health.is_full
        )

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
        cluster = self.cluster
        session = self.session
        now = clock.elapsed_s()
        token = cluster.lineage.last_write.token
        wants_term = self._term_future is not None and not self._term_future.done()
        # That the master key is absent is not enough: its last holder may not know that yet, and
        # still be serving. `EtcdSession.vacant_at` says how long to wait.
        is_free = session.holds_master_key or session.is_takeover_safe(token)
        if (
            not (wants_term and is_free and cluster.peers and cluster.may_hold_master_key)
            or self._is_blocked_by_standalone
        ):
            self._eligible_since = NEVER
            return False
        if cluster.repair_source:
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
        lets_primary_go_first = cluster.role is Role.SECONDARY and (
            cluster.is_primary_ready or not token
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
            and self.replica.lineage.last_write == cluster.lineage.last_write
        )

    def _may_bootstrap(self, waited_s: float) -> bool:
        """Whether a new triad may elect its first master and start with an empty seat table.

        After a migration from one server to three, clients still hold seats from the original
        server, and starting without it would grant them twice. So wait indefinitely for a server
        that is known to have granted seats, and briefly for any other missing server.
        """
        cluster = self.cluster
        absent_servers = self.prober
        if cluster.required_for_bootstrap or not absent_servers.previous_masters.isdisjoint(
            cluster.local.servers
        ):
            return False
        return not cluster.missing_servers or waited_s >= BOOTSTRAP_DELAY_S

    async def _run_for_master(self) -> None:
        """Try to acquire the master key, and then start serving, or repair etcd if it lost data."""
        session = self.session
        replica = self.replica
        local = self.cluster.local
        previous = self.cluster.lineage
        # A full etcd cannot record an election, so the key's holder resumes its term read-only.
        if self.etcd_health.is_full:
            if session.holds_master_key and not self.cluster.repair_source:
                self._begin_term(is_read_only=True)
            return
        # The watch would apply the election's write twice, and its lock would block new writes.
        await self.table_watch.stop()
        # Clients ignore a master whose term is below one that they have seen. After a restore the
        # local copy knows a later term than etcd, and if the copy is from a backup too, clients
        # know still later ones. So do the clients of a server that has served alone.
        term = max(previous.last_write.term, replica.lineage.last_write.term)
        term = max(term, self.prober.max_standalone_term) + 1
        # A copy that names no servers is the table of a single server. It was never in etcd, so
        # etcd lacks it without having been restored.
        is_restored = self.cluster.repair_source and replica.lineage.meta.servers
        if is_restored:
            term = max(term, replica.lineage.term_after_restore(clock.wall_s()))
        lineage = previous.with_new_term(term, local.servers, clock.wall_s(), replica.lineage.meta)
        # A usage report warns if it lacks the history of a listed master. A server that only
        # restores etcd grants nothing, so it is not listed. A former single server is listed, since
        # it has granted seats before.
        if local.history and not is_restored:
            lineage = lineage.with_master(local.history, local.name, clock.wall_s())
        if self.cluster.repair_source:
            replica.record_repair_attempt(previous.last_write, lineage.last_write.token)
        if not await session.acquire_master_key(local.server, previous, lineage):
            self.request_poll()
        elif self.cluster.repair_source:
            self._repair_task = asyncio.create_task(
                replica.repair(previous.last_write, lineage, session.fencing_condition())
            )
            self._repair_task.add_done_callback(lambda _: self.request_poll())
        elif replica.lineage.last_write == previous.last_write:
            # The replica is up to date. Its watch is stopped, so apply the election's write here.
            replica.apply(lineage.to_rows())
            self.cluster = replace(self.cluster, master=local.server, lineage=lineage)
            self._begin_term(is_read_only=False)

    def _begin_term(self, *, is_read_only: bool) -> None:
        """Start serving after winning an election, by resolving the future from `next_term`.

        In a read-only term, etcd is out of space and the master only renews held seats.
        """
        cache = self.replica.cache
        number = self.replica.lineage.last_write.term
        # If etcd's response was delayed, the lease may have expired and another server taken over.
        is_lease_valid = clock.elapsed_s() < self.lease_valid_until
        if cache and is_lease_valid and self._term_future and not self._term_future.done():
            self.fence = self.session.fencing_condition()
            self._is_read_only = is_read_only
            # The master applies grants before they are committed, so give it a copy. The replica
            # must contain only committed data, because later terms start from it.
            table = cache.table.copy_without(())
            self._term_future.set_result(
                MasterTerm(number=number, table=table, is_read_only=is_read_only)
            )
