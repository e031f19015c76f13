"""The etcd-backed seat store, which runs a triad server's HA loop.

About every 0.75 s, the server renews its etcd lease, reads the cluster state, and lets
`MasterElector` act on it. Background tasks replicate the seat table, watch for membership changes,
check etcd's health, and probe missing servers.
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
"""Under a second, so that a standby sees the final second of a crashed master's etcd lease.

That observation lets it take over sooner.
"""

MISSING_PROBE_INTERVAL_S = 3.0
STANDALONE_PROBE_INTERVAL_S = 1.0  # Applies while one of the servers is running standalone.

QUORUM_LOSS_GRACE_S = 2.0
"""After this long without a quorum, a server must probe its peers before an election.

A shorter loss can be part of a failover, which must not wait for a probe of the failed master.
"""


class EtcdStore:
    """Stores seats in etcd, and lets this server serve while it is elected.

    It communicates with etcd only while `run` is running.

    Attributes:
        local: What this server publishes about itself. `TriadNode` updates it on each reread.
        prefix_finder: None if ``--etcd-prefix`` is set.
        on_read: Called after each successful read of the cluster state.
        server_names: ``port@host`` by server ID, including servers that a reread has removed.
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
        # Used to detect a stalled watch.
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
        # Reported until a seat table exists. It is random because clients trust any cluster ID that
        # two servers agree on.
        self._placeholder_cluster_id = secrets.token_hex(16)
        self._view = self._build_view()

    # --- Public interface ---

    @property
    def cluster(self) -> ClusterState:
        """The cluster state as of the last read from etcd."""
        return self._elector.cluster

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """Wait until this server is elected master, and return the new term with its seat table.

        If it is already master, it steps down first. ``features`` maps each feature to its licensed
        seat count.
        """
        term_future = self._elector.next_term()
        self.request_poll()
        term = await term_future
        # Refresh the cached view now. If the first responses carried the term and cluster ID from
        # before the election, clients would lose their seats.
        self._view = self._build_view()
        term.table.set_features(features)
        return term

    async def write(self, records: Sequence[Record]) -> None:
        """Commit the master's seat table changes to etcd.

        Steps down and raises StoreError if etcd does not confirm the write.
        """
        advice = "Clients will retry. If the problem persists, run `palclient doctor`."
        if self._elector.fence is None:
            raise StoreError(
                "Cannot write because this server is no longer the master.", advice=advice
            )
        try:
            await self._replica.write(records, self._elector.fence)
        except EtcdError as error:
            # The write may or may not have committed, so the master's table is unreliable.
            self._elector.step_down()
            self.etcd_health.is_full |= error.is_out_of_space
            raise StoreError(f"etcd did not confirm a write: {error}.", advice=advice) from error

    def is_master(self) -> bool:
        """Whether the term that `become_master` last returned is still active."""
        return self._elector.is_master

    def held_checkouts(self) -> Iterable[SeatRecord]:
        """Return one seat record for each checkout in this server's replica of the seat table."""
        return self._replica.cache.table.held_checkouts() if self._replica.cache else ()

    def in_use(self, feature: str) -> int:
        """Count the seats of a feature that are in use, according to the local replica."""
        return self._replica.cache.table.seats_in_use(feature) if self._replica.cache else 0

    def on_master_search(self, call: ClientCall) -> None:
        """Check a request from a client that is searching for the master for signs of a rollback.

        If all servers were reverted to snapshots, clients reject the master's term as stale, and
        keep searching even though there is a master.
        """
        if self.view().master:
            self._rollback_detector.inspect_request(
                call, self.cluster.lineage, is_master=self.is_master()
            )

    def view(self) -> ClusterView:
        """Return the triad's status (master, quorum and alerts) as of the last successful poll.

        If this server's etcd lease may have expired since then, the cached status is stale, and is
        rebuilt to report no quorum.
        """
        if self._view.quorum and clock.elapsed_s() >= self._elector.lease_valid_until:
            self.etcd_health.last_error = (
                self.etcd_health.last_error or f"{TIMEOUT_PREFIX} within the lease"
            )
            self._view = self._build_view()
        return self._view

    async def close(self) -> None:
        """Step down, deregister from etcd, and close all connections."""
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
        """Poll etcd and take part in elections, until canceled.

        Raises ConfigError if etcd contains data that this release cannot parse.
        """
        while True:
            self._poll_requested.clear()
            started_at = clock.elapsed_s()
            try:
                await self._poll()
                self.etcd_health.last_error = ""
                delay_s = self._next_poll_at(started_at) - clock.elapsed_s()
            except EtcdError as error:
                self.etcd_health.last_error = str(error)
                delay_s = self._poll_interval_s / 2
                self.etcd_health.is_full |= error.is_out_of_space
            except (ValueError, TypeError, KeyError) as error:
                raise ConfigError(
                    f"Cannot read the keys in etcd: {error!r}.",
                    advice="Install the palserver release that wrote these keys, or use a different"
                    " --etcd-prefix.",
                ) from error
            self._publish_view()
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._poll_requested.wait()

    # --- Polling ---

    @property
    def _poll_interval_s(self) -> float:
        return min(MAX_POLL_INTERVAL_S, self.lease_ttl_s / 4)

    def _next_poll_at(self, last_started_at: float) -> float:
        """Return when the next lease renewal is due, or when a takeover becomes safe if sooner."""
        takeover_at = self.session.safe_takeover_at(self.cluster.lineage.last_write.token)
        renew_at = self.session.renewed_at + self._poll_interval_s
        return min(renew_at, takeover_at) if takeover_at > last_started_at else renew_at

    async def _poll(self) -> None:
        """Run the HA loop once: renew the etcd lease, read the cluster state, and act on it."""
        session = self.session
        self._health_loop.ensure_running()
        if self.prefix_finder:
            await self._update_key_prefix(self.prefix_finder)
        # A new server ID or TTL requires a new lease. Step down first, because revoking the old
        # lease lets another server take over immediately.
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

    async def _update_key_prefix(self, finder: KeyPrefixFinder) -> None:
        """Switch to a different etcd key prefix if the peers turn out to be using it."""
        await finder.save_if_confirmed(self.cluster)
        prefix = await finder.find(self.local, self._replica.lineage.meta.cluster)
        # There is no need to step down first: the prefix changes only before any peer has been
        # seen, and a server cannot become master without a peer.
        if prefix != self.etcd.prefix:
            await self.session.revoke_lease()
            await self._cluster_watch.stop()
            await self._table_watch.stop()
            self.etcd.prefix = prefix

    async def _refresh_cluster_state(self) -> None:
        """Read the cluster state from etcd, and pass it to the monitors and the elector."""
        # Capture this first. The replica may advance while the response is in flight, which would
        # look as if etcd had lost a write.
        local_write = self._replica.lineage.last_write
        started_at = clock.elapsed_s()
        cluster = await self.session.read_cluster_state(self.local)
        self.etcd_health.record_latency(clock.elapsed_s() - started_at)
        self.clock_exchange.update_offsets(started_at)
        # If etcd lacks that write, it has lost grants. `brings` tells the other servers so, and
        # nobody serves until a local copy has been written back to etcd.
        brings = (
            [] if cluster.lineage.contains(local_write) else [local_write.term, local_write.writes]
        )
        is_ready = self._replica.cache is not None and not brings
        # Before the first election, all servers must hear of an absent one that has granted seats.
        awaits = [] if cluster.lineage.last_write.token else sorted(self.prober.previous_masters)
        local = replace(
            cluster.local,
            is_ready=is_ready,
            has_vote=self.local_member.is_voting,
            brings=brings,
            awaits=awaits,
        )
        self._lag_monitor.update(
            self._replica.lineage, cluster.lineage.last_write, self.etcd.timeout_s
        )
        self._elector.update_cluster_state(replace(cluster, local=local))
        self._publish_view()
        self.on_read()

    # --- Background tasks ---

    async def _reprobe_after_quorum_loss(self) -> None:
        """After regaining a quorum, require a new probe of the peers before the next election.

        A peer may have started serving standalone during the outage, so electing a master could
        cause split-brain. Brief outages are ignored.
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
        # Never replicate another triad's table, which would later be mistaken for this triad's.
        if self._elector.is_standby and not self.cluster.has_foreign_table:
            self._table_watch.ensure_running()

    async def _watch_cluster(self) -> None:
        """Trigger a poll whenever a ``live/`` key changes, such as the master key."""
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
        """Poll early if catching up may let this server run for master or report itself ready."""
        if self.cluster.master in {"", self.local.server} or not self.cluster.local.is_ready:
            self.request_poll()

    # --- Status ---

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
        """Whether this server may report ``standby`` rather than ``starting``.

        One master and two standbys signal that any one machine can be stopped. That requires
        working etcd members here and on the master, and a non-tertiary standby that can take over.
        """
        if not self.local_member.is_voting or self.cluster.is_master_member_down:
            return False
        return self.cluster.role is Role.TERTIARY or self._can_take_over

    @property
    def _can_take_over(self) -> bool:
        """Whether this server could be elected if the master stopped now.

        An election is a write, so it is impossible while etcd is out of space.
        """
        cluster = self.cluster
        is_caught_up = cluster.local.is_ready and not self._lag_monitor.is_lagging
        return is_caught_up and not cluster.needs_master_for_quorum and not self.etcd_health.is_full

    def _readiness_warnings(self) -> Iterator[str]:
        """Yield a warning for each local problem that would prevent a failover.

        Yields nothing while etcd is failing, which is reported separately.
        """
        if self.etcd_health.last_error:
            return
        if self.local_member.should_warn:
            yield MEMBER_NOT_VOTING_WARNING
        cluster = self.cluster
        if cluster.role is not Role.TERTIARY and cluster.peers and not cluster.has_foreign_table:
            if self._lag_monitor.is_lagging and cluster.local.is_ready:
                yield REPLICA_LAG_WARNING
            if cluster.needs_master_for_quorum:
                yield LICENSE_MISMATCH_WARNING

    def _collect_alerts(self, lineage: SeatTableLineage) -> tuple[Alert, ...]:
        """Gather the warnings from all monitors for the status report, tagged by subsystem."""
        cluster = self.cluster
        wall_s = clock.wall_s()
        etcd_warnings = [
            *self.etcd_health.warnings(),
            *data_loss_alerts(cluster, lineage.meta, wall_s),
        ]
        triad_warnings = list(cluster.mismatch_warnings())
        triad_warnings += membership_alerts(cluster, self.server_names, self.prober, wall_s)
        triad_warnings += self._readiness_warnings()
        triad_warnings += self._rollback_detector.warnings()
        if self.session.has_duplicate_server:
            triad_warnings.append(
                "Two processes are running with the same SERVER line. Stop one of them."
            )
        texts = {
            "etcd": etcd_warnings,
            "triad": triad_warnings,
            "store": filter(None, [self._local_copy.write_error]),
        }
        return tuple(Alert(kind=kind, text=text) for kind in texts for text in texts[kind])
