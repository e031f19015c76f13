"""The `Store` of a server in a triad, which keeps the seats in etcd.

The server polls etcd about every 0.75 s: it renews its etcd lease, reads which servers run and who
is master, and lets the `MasterElector` act on that. Background loops follow the seat table, notice
servers that come and go, check etcd's health, and ask absent servers for their status.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace

from palclient.errors import ConfigError
from palserver import clock
from palserver.model.alerts import Alert
from palserver.model.requests import ClientCall
from palserver.model.roles import Role
from palserver.model.seats import Record, SeatRecord
from palserver.model.timing import LONG_AGO, NEVER
from palserver.store.base import ClusterView, MasterTerm, StoreError
from palserver.triad.election.elector import MasterElector
from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.election.readiness import (
    LICENSE_MISMATCH_WARNING,
    MEMBER_NOT_VOTING_WARNING,
    REPLICA_LAG_WARNING,
    LocalEtcdMemberMonitor,
    ReplicationLagMonitor,
)
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.election.session import LIVE_PREFIX, EtcdSession
from palserver.triad.etcd.background_loop import RepeatingTask
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.gateway import TIMEOUT_PREFIX
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.etcd.member_config import leader_change_delay_s
from palserver.triad.monitoring.alerts import (
    data_loss_alerts,
    explain_blocked_election,
    membership_alerts,
)
from palserver.triad.monitoring.clock_exchange import PeerClockExchange
from palserver.triad.monitoring.rollback import SnapshotRollbackDetector
from palserver.triad.prefix import KeyPrefixFinder
from palserver.triad.replication.lineage import SeatTableLineage, WriteId
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from palserver.triad.replication.replica import SeatTableReplica

MAX_POLL_INTERVAL_S = 0.75
"""The longest time between two polls of etcd.

It is below a second, so that when the master has crashed, a standby polls at least once during the
last second of the master's etcd lease. Having seen that, it may take over sooner.
"""

MISSING_PROBE_INTERVAL_S = 3.0
"""The pause before absent servers are asked for their status again."""

STANDALONE_PROBE_INTERVAL_S = 1.0
"""The pause between status requests while a machine of the triad runs as a single server."""

QUORUM_LOSS_GRACE_S = 2.0
"""After this long without a quorum, a server asks the others for their status before an election.

A shorter gap can be part of a failover, which must not wait for the lost master's answer.
"""


class EtcdStore:
    """A `Store` that keeps the seats in etcd, and lets this server serve while it is elected.

    It talks to etcd only while the coroutine `run` is running.

    Attributes:
        own: What this server tells the others about itself. `TriadNode` updates it at each reread.
        prefix: The object that finds the triad's key prefix in etcd; None if ``--etcd-prefix``
            gives the prefix.
        on_read: Called after each successful read of etcd.
        names: The ``port@host`` for each server id. It keeps servers that a reread has removed from
            the license.
        health: What is known about faults of etcd.
        vote: The object that checks whether this machine's etcd member counts for etcd's quorum.
    """

    def __init__(
        self,
        etcd: EtcdClient,
        local_copy: LocalSeatTableCopy,
        local: PublishedServerInfo,
        *,
        lease_ttl_s: int,
        retired_id_ttl_s: float,
    ) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self.on_read = self.on_change
        self.local = local
        self.lease_ttl_s = lease_ttl_s
        self.etcd = etcd
        self.session = EtcdSession(etcd)
        self.prober = MissingServerProber()
        self.clock_exchange = PeerClockExchange(etcd, self.session)
        self.prefix_finder: KeyPrefixFinder | None = None
        self.server_names: dict[str, str] = {}
        self._local_copy = local_copy
        self.etcd_health = EtcdHealthMonitor(etcd)
        self.local_member = LocalEtcdMemberMonitor(etcd, "")
        self._lag_monitor = ReplicationLagMonitor()
        self._replica = SeatTableReplica(etcd, local_copy, retired_id_ttl_s)
        self._rollback_detector = SnapshotRollbackDetector(local_copy.lineage)
        self._poll_requested = asyncio.Event()
        self._table_watch = RepeatingTask(
            lambda: self._replica.replicate(self._on_replica_progress)
        )
        self._cluster_watch = RepeatingTask(self._watch_cluster)
        self._health_loop = RepeatingTask(self._check_health)
        self._probe_loop = RepeatingTask(self._probe_missing_servers)
        self._local_member_loop = RepeatingTask(self._check_local_member)
        self._watched_url = etcd.url
        # The replica's last write, and since when the replica has been stuck there behind etcd.
        self._last_replicated_write = WriteId()
        self._last_progress_at = NEVER
        self._session_params = local.server, lease_ttl_s
        self._quorum_until = LONG_AGO
        self._elector = MasterElector(
            session=self.session,
            replica=self._replica,
            etcd_health=self.etcd_health,
            prober=self.prober,
            table_watch=self._table_watch,
            request_poll=self.request_poll,
            cluster=ClusterState(local=local),
        )
        # The cluster id until there is a table. It is random, because clients would believe two new
        # servers that name the same cluster.
        self._placeholder_cluster_id = secrets.token_hex(16)
        self._view = self._build_view()

    # --- for the server ---------------------------------------------------------------------------

    @property
    def cluster(self) -> ClusterState:
        """Which servers were running, and in which role, when etcd was last read."""
        return self._elector.cluster

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """Wait until this server is elected master, and return the new term with its seat table.

        An earlier term of this server ends first. ``features`` has the number of licensed seats of
        each feature.
        """
        wanted = self._elector.next_term()
        self.request_poll()
        term = await wanted
        # The poll that has won may not have updated the view yet. With the term and cluster id
        # from before the election in its first answers, clients would lose their seats.
        self._view = self._build_view()
        term.table.set_features(features)
        return term

    async def write(self, records: Sequence[Record]) -> None:
        """Store the master's changes to the seat table in etcd.

        Raises StoreError if etcd does not confirm them. This server then stops being master.
        """
        advice = "Clients ask again. If this lasts, `palclient doctor` names the cause."
        if self._elector.fence is None:
            raise StoreError("The term has ended before a write.", advice=advice)
        try:
            await self._replica.write(records, self._elector.fence)
        except EtcdError as error:
            # The write may have happened or not, so the master no longer knows the table.
            self._elector.step_down()
            self.etcd_health.is_full |= error.is_out_of_space
            raise StoreError(f"etcd has not confirmed a write: {error}.", advice=advice) from error

    def is_master(self) -> bool:
        """Whether this server is still master in the term that `lead` has last returned."""
        return self._elector.is_master

    def held_checkouts(self) -> Iterable[SeatRecord]:
        """Return one seat record for each checkout in this server's replica of the seat table."""
        return self._replica.cache.table.held_checkouts() if self._replica.cache else ()

    def in_use(self, feature: str) -> int:
        """Count the seats of a feature that this server has seen taken in etcd."""
        return self._replica.cache.table.seats_in_use(feature) if self._replica.cache else 0

    def on_master_search(self, call: ClientCall) -> None:
        """Pass a request from a client that searches for the master to `SnapshotRollbackDetector`.

        If all three machines were rolled back to snapshots of their disks, the master has an older
        term than running clients have seen. Those clients ignore it and keep searching. The
        detector notices that from their requests, and the status then shows a warning.
        """
        if self.view().master:
            self._rollback_detector.inspect_request(
                call, self.cluster.lineage, is_master=self.is_master()
            )

    def view(self) -> ClusterView:
        """Return what the status says of the triad: the master, the quorum and the warnings.

        The result comes from the last successful poll of etcd. If that poll is so long ago that
        this server's etcd lease may have ended, the result says that there is no quorum.
        """
        if self._view.quorum and clock.elapsed_s() >= self._elector.lease_valid_until:
            self.etcd_health.last_error = (
                self.etcd_health.last_error or f"{TIMEOUT_PREFIX} within the lease"
            )
            self._view = self._build_view()
        return self._view

    async def close(self) -> None:
        """Stop serving, tell the other servers that this one leaves, and close the connections."""
        self._elector.close()
        with suppress(EtcdError):
            await self.session.revoke_lease()
        watches = self._table_watch, self._cluster_watch
        for loop in (*watches, self._health_loop, self._probe_loop, self._local_member_loop):
            await loop.stop()
        await self.etcd.close()
        self._local_copy.close()

    def request_poll(self) -> None:
        """Poll etcd now, instead of waiting for the next regular poll."""
        self._poll_requested.set()

    async def run(self) -> None:
        """Poll etcd and take part in elections, until cancelled.

        Raises ConfigError if etcd has keys that this release cannot read.
        """
        while True:
            self._poll_requested.clear()
            began = clock.elapsed_s()
            try:
                await self._poll()
                self.etcd_health.last_error = ""
                pause_s = self._next_poll_at(began) - clock.elapsed_s()
            except EtcdError as error:
                self.etcd_health.last_error = str(error)
                pause_s = self._poll_interval_s / 2
                self.etcd_health.is_full |= error.is_out_of_space
            except (ValueError, TypeError, KeyError) as error:
                raise ConfigError(
                    f"Cannot read the keys in etcd: {error!r}.",
                    advice="Install the palserver that wrote them, or use another --etcd-prefix.",
                ) from error
            self._publish_view()
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._poll_requested.wait()

    # --- one poll of etcd -------------------------------------------------------------------------

    @property
    def _poll_interval_s(self) -> float:
        return min(MAX_POLL_INTERVAL_S, self.lease_ttl_s / 4)

    def _next_poll_at(self, last_began: float) -> float:
        """Return when to poll etcd again, after a poll that began at ``last_began``.

        Normally that is when this server's etcd lease is due for renewal. After the master key has
        vanished, this server must wait until the old master has surely stopped. If that wait ends
        before the renewal is due, the result is the end of the wait.
        """
        vacant_at = self.session.safe_takeover_at(self.cluster.lineage.last_write.token)
        renew_at = self.session.renewed_at + self._poll_interval_s
        return min(renew_at, vacant_at) if vacant_at > last_began else renew_at

    async def _poll(self) -> None:
        session = self.session
        self._health_loop.ensure_running()
        if self.prefix_finder:
            await self._update_key_prefix(self.prefix_finder)
        # A reread has changed the SERVER line or the length of the lease, so the server joins anew.
        # It stops serving first, because `leave` lets the next master begin at once.
        if self._session_params != (self.local.server, self.lease_ttl_s):
            self._elector.step_down()
            self._session_params = self.local.server, self.lease_ttl_s
            await session.revoke_lease()
        if (
            not session.lease_id
            or clock.elapsed_s() >= session.renewed_at + self._poll_interval_s / 2
        ):
            await session.renew(self.lease_ttl_s, may_write=not self.etcd_health.is_full)
        await self._refresh_cluster_state()
        await self._reprobe_after_quorum_loss()
        await self._keep_loops_running()
        if not self.etcd_health.is_full:
            await session.register(self.cluster.local)
        await self._elector.run_cycle()
        if not self.etcd_health.is_full:
            await self.clock_exchange.publish_if_due(self.local.server)

    async def _update_key_prefix(self, prefix: KeyPrefixFinder) -> None:
        """Switch to another key prefix in etcd, if the triad's other servers turn out to use it."""
        await prefix.save_if_confirmed(self.cluster)
        found = await prefix.find(self.local, self._replica.lineage.meta.cluster)
        # `leave` requires that this server does not serve. It has no term here, because the prefix
        # changes only until a server has met a peer, and a term needs one.
        if found != self.etcd.prefix:
            await self.session.revoke_lease()
            await self._cluster_watch.stop()
            await self._table_watch.stop()
            self.etcd.prefix = found

    async def _refresh_cluster_state(self) -> None:
        """Read from etcd which servers run and who is master; stop serving if no longer master."""
        # The replica's last write is taken before the read. Its watch may bring a newer one while
        # the answer is on its way, and etcd would then seem to have lost that write.
        known = self._replica.lineage.last_write
        asked_at = clock.elapsed_s()
        roster = await self.session.read_cluster_state(self.local)
        self.etcd_health.record_latency(clock.elapsed_s() - asked_at)
        self.clock_exchange.update_offsets(asked_at)
        # If etcd lacks that write, it has lost grants. `brings` tells the other servers so, and
        # nobody serves until a local copy has been written back to etcd.
        brings = [] if roster.lineage.contains(known) else [known.term, known.writes]
        is_ready = self._replica.cache is not None and not brings
        # Before the first election, all servers must hear of an absent one that has granted seats.
        awaits = [] if roster.lineage.last_write.token else sorted(self.prober.previous_masters)
        own = replace(
            roster.local,
            is_ready=is_ready,
            has_vote=self.local_member.is_voting,
            brings=brings,
            awaits=awaits,
        )
        self._lag_monitor.update(
            self._replica.lineage, roster.lineage.last_write, self.etcd.timeout_s
        )
        self._elector.update_cluster_state(replace(roster, local=own))
        self._publish_view()
        self.on_read()

    # --- background loops -------------------------------------------------------------------------

    async def _reprobe_after_quorum_loss(self) -> None:
        """Ask the other two servers for their status anew, if this server has regained a quorum.

        While the triad had no quorum, one of them may have begun to grant the same seats as a
        single server. So this server does not run for master until they have been asked. A loss of
        the quorum for under 2 s is ignored.
        """
        if self.cluster.peers:
            if clock.elapsed_s() > self._quorum_until + QUORUM_LOSS_GRACE_S:
                await self._probe_loop.stop()
                self.prober.has_probed = False
            self._quorum_until = self._elector.lease_valid_until

    async def _keep_loops_running(self) -> None:
        """Start any background loop that does not run, and restart etcd watches that seem stuck.

        A watch is a stream of changes from one etcd member. If that member freezes, the stream
        stays open and silent. So the watches are restarted when this server's requests have moved
        to another etcd member, or when its replica lacks etcd's last write and has made no progress
        for a while.
        """
        write_id = self._replica.lineage.last_write
        now = clock.elapsed_s()
        has_moved, self._watched_url = self._watched_url != self.etcd.url, self.etcd.url
        if write_id == self.cluster.lineage.last_write or write_id != self._last_replicated_write:
            self._last_replicated_write, self._last_progress_at = write_id, now
        if has_moved or now > self._last_progress_at + self.etcd.timeout_s:
            self._last_replicated_write, self._last_progress_at = write_id, now
            await self._cluster_watch.stop()
            if self._replica.cache:
                await self._table_watch.stop()
        self._cluster_watch.ensure_running()
        self._probe_loop.ensure_running()
        if self.local_member.url:
            self._local_member_loop.ensure_running()
        # The table of another triad is not followed: its copy would later be taken for this triad's
        # own.
        if self._elector.is_standby and not self.cluster.has_foreign_table:
            self._table_watch.ensure_running()

    async def _watch_cluster(self) -> None:
        """Make the server poll etcd at once when a server comes or goes, or the master changes.

        A change of any other etcd key with the prefix ``live/`` has the same effect.
        """
        async with aclosing(self.etcd.watch(LIVE_PREFIX, self.session.revision)) as changes:
            async for _ in changes:
                self.request_poll()

    async def _check_health(self) -> None:
        await asyncio.sleep(self._poll_interval_s)
        await self.etcd_health.check(
            reclaim_space=self.session.holds_master_key or not self.view().master
        )
        self._publish_view()

    async def _check_local_member(self) -> None:
        await self.local_member.check(
            self.session.etcd_cluster_id, is_etcd_available=not self.etcd_health.last_error
        )
        if self.local_member.is_voting != self.cluster.local.has_vote:
            self._publish_view()
        if self.local_member.is_voting:
            await asyncio.sleep(self._poll_interval_s)

    async def _probe_missing_servers(self) -> None:
        asked = self.prober
        cluster = self.cluster.lineage.meta.cluster or self._replica.lineage.meta.cluster
        if asked.has_probed:
            await asked.probe(
                [*self.cluster.missing_servers, *asked.standalone_tracker.servers], cluster
            )
        else:
            # After a power failure, etcd still lists a server that has come back to serve alone.
            await asked.probe(
                [each for each in self.local.servers if each != self.local.server], cluster
            )
            self.request_poll()
        await asyncio.sleep(
            STANDALONE_PROBE_INTERVAL_S
            if asked.standalone_tracker.servers
            else MISSING_PROBE_INTERVAL_S
        )

    def _on_replica_progress(self) -> None:
        """Decide, after the replica has been updated, whether to poll etcd at once.

        The poll is brought forward in two cases. If no other server is master, this server may now
        have the current seat table that it needs to be elected. If this server has just loaded the
        seat table, the poll tells the other servers that it is ready.
        """
        if self.cluster.master in {"", self.local.server} or not self.cluster.local.is_ready:
            self.request_poll()

    # --- what it reports --------------------------------------------------------------------------

    def _publish_view(self) -> None:
        self._view = self._build_view()
        self.on_change()

    def _build_view(self) -> ClusterView:
        roster = self.cluster
        own_lineage = self._replica.lineage
        # While etcd is empty or lacks writes, clients hear the cluster id and term of the copy.
        lineage = (
            own_lineage
            if roster.local.brings or not roster.lineage.last_write.token
            else roster.lineage
        )
        is_current = clock.elapsed_s() < self._elector.lease_valid_until
        present = {roster.get_role(each.server) for each in roster.peers if is_current}
        master = roster.get_role(roster.master) if present and not roster.repair_source else None
        cluster, term = lineage.meta.cluster, lineage.last_write.term
        # A lone server that began with an empty state folder has another cluster id. Clients go by
        # the id that two servers name, so they would refuse the only server that grants seats.
        asked = self.prober
        if (
            cluster
            and asked.standalone_tracker.servers
            and not roster.master
            and asked.standalone_cluster_and_term[0] != cluster
        ):
            cluster, term = asked.standalone_cluster_and_term
        return ClusterView(
            cluster=cluster or self._placeholder_cluster_id,
            term=term,
            master=None if master is Role.TERTIARY else master,
            quorum=bool(present),
            cause=self.etcd_health.outage_cause
            or explain_blocked_election(roster, self.server_names, self.prober),
            reachable_peers=tuple(role for role in Role if role in present),
            failover_s=max(self.lease_ttl_s, self.session.lease_ttl_s)
            + leader_change_delay_s(self.lease_ttl_s),
            heartbeat_interval_s=(self.lease_ttl_s + 1) / 4,
            alerts=self._collect_alerts(lineage),
            advice=tuple(self.etcd_health.advice()),
            has_access_key_mismatch=roster.has_access_key_mismatch,
            yields_to=tuple(self.prober.standalone_tracker.servers.values()),
            standalone_term=asked.max_standalone_term,
            is_ready=self._is_ready_standby,
        )

    @property
    def _is_ready_standby(self) -> bool:
        """Whether the status may show this server as ``standby``, and not as ``starting``.

        One master and two standbys tell the administrator that any one machine may be stopped. So
        the etcd members on this machine and on the master's machine must both work. A primary or
        secondary must also be able to take over as master.
        """
        if not self.local_member.is_voting or self.cluster.is_master_member_down:
            return False
        return self.cluster.role is Role.TERTIARY or self._can_take_over

    @property
    def _can_take_over(self) -> bool:
        """Whether this server could be elected if the master stopped now.

        An election must be written to etcd, so the result is False while etcd is out of space.
        """
        roster = self.cluster
        has_table = roster.local.is_ready and not self._lag_monitor.is_lagging
        return has_table and not roster.needs_master_for_quorum and not self.etcd_health.is_full

    def _readiness_warnings(self) -> Iterator[str]:
        """Yield a warning for each reason why the triad could not do without its master now.

        Only this server's own faults are covered: its etcd member does not work, its replica lags
        behind etcd, or its license does not fit the other standby's license.
        """
        if self.etcd_health.last_error:
            return
        if self.local_member.should_warn:
            yield MEMBER_NOT_VOTING_WARNING
        roster = self.cluster
        if roster.role is not Role.TERTIARY and roster.peers and not roster.has_foreign_table:
            if self._lag_monitor.is_lagging and roster.local.is_ready:
                yield REPLICA_LAG_WARNING
            if roster.needs_master_for_quorum:
                yield LICENSE_MISMATCH_WARNING

    def _collect_alerts(self, lineage: SeatTableLineage) -> tuple[Alert, ...]:
        roster = self.cluster
        wall_s = clock.wall_s()
        etcd = [*self.etcd_health.warnings(), *data_loss_alerts(roster, lineage.meta, wall_s)]
        triad = list(roster.mismatch_warnings())
        triad += membership_alerts(roster, self.server_names, self.prober, wall_s)
        triad += self._readiness_warnings()
        triad += self._rollback_detector.warnings()
        if self.session.has_duplicate_server:
            triad.append("Another process runs with the same SERVER line. Stop one of them.")
        texts = {
            "etcd": etcd,
            "triad": triad,
            "store": filter(None, [self._local_copy.write_error]),
        }
        return tuple(Alert(kind=kind, text=text) for kind in texts for text in texts[kind])
