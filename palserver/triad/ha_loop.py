"""A triad server's HA loop, which keeps its `EtcdStore` up to date.

About every 0.75 s, the server renews its etcd lease, reads the cluster state, and lets
`MasterElector` act on it. Background tasks replicate the seat table, watch for membership changes,
check etcd's health, and probe missing servers.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress
from dataclasses import replace

from palclient.errors import ConfigError
from palserver import clock
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, NEVER
from palserver.triad.election.file_versions import update_versions
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.election.session import LIVE_PREFIX
from palserver.triad.etcd.background_loop import RepeatingTask
from palserver.triad.etcd.client import EtcdError
from palserver.triad.prefix import EtcdPrefixResolver
from palserver.triad.replication.lineage import WriteId
from palserver.triad.store import EtcdStore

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


class HaLoop:
    """Polls etcd, and takes part in elections on behalf of a store."""

    def __init__(self, store: EtcdStore) -> None:
        self._store = store
        self._cluster_watch = RepeatingTask(self._watch_cluster)
        self._health_loop = RepeatingTask(self._check_health)
        self._probe_loop = RepeatingTask(self._probe_missing_servers)
        self._local_member_loop = RepeatingTask(self._check_local_member)
        store.background_tasks += self._cluster_watch, self._health_loop
        store.background_tasks += self._probe_loop, self._local_member_loop
        self._watched_url = store.etcd.url
        # Used to detect a stalled watch.
        self._last_replicated_write = WriteId()
        self._last_progress_at = NEVER
        self._session_params = store.local.server, store.lease_ttl_s
        self._quorum_valid_until = LONG_AGO

    async def run(self) -> None:
        """Poll etcd and take part in elections, until canceled.

        Raises ConfigError if etcd contains data that this release cannot parse.
        """
        store = self._store
        while True:
            store.poll_requested.clear()
            started_at = clock.elapsed_s()
            try:
                await self._poll()
                store.etcd_health.last_error = ""
                delay_s = self._next_poll_at(started_at) - clock.elapsed_s()
            except EtcdError as error:
                store.etcd_health.last_error = str(error)
                delay_s = self._poll_interval_s / 2
                store.etcd_health.is_full |= error.is_out_of_space
            except (ValueError, TypeError, KeyError) as error:
                raise ConfigError(
                    f"Cannot read the keys in etcd: {error!r}.",
                    advice="Install the palserver release that wrote these keys, or use a different"
                    " --etcd-prefix.",
                ) from error
            store.publish_view()
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await store.poll_requested.wait()

    # --- Polling ---

    @property
    def _poll_interval_s(self) -> float:
        return min(MAX_POLL_INTERVAL_S, self._store.lease_ttl_s / 4)

    def _next_poll_at(self, last_started_at: float) -> float:
        """Return when the next lease renewal is due, or when a takeover becomes safe if sooner."""
        store = self._store
        takeover_at = store.session.safe_takeover_at(store.cluster.lineage.last_write.token)
        renew_at = store.session.renewed_at + self._poll_interval_s
        return min(renew_at, takeover_at) if takeover_at > last_started_at else renew_at

    async def _poll(self) -> None:
        """Run the HA loop once: renew the etcd lease, read the cluster state, and act on it."""
        store = self._store
        session = store.session
        self._health_loop.ensure_running()
        if store.prefix_finder:
            await self._update_key_prefix(store.prefix_finder)
        # A new server ID or TTL requires a new lease. Step down first, because revoking the old
        # lease lets another server take over immediately.
        if self._session_params != (store.local.server, store.lease_ttl_s):
            store.elector.step_down()
            self._session_params = store.local.server, store.lease_ttl_s
            await store.relay_channel.watch.stop()
            await session.revoke_lease()
        if self._can_extend_lease and not store.etcd_health.is_full:
            await store.slow_mode.update(store.lease_ttl_s, has_lapsed=session.has_lapsed)
        ttl_s = self._choose_lease_ttl_s()
        renew_at = session.renewed_at + self._poll_interval_s / 2
        if not session.lease_id or clock.elapsed_s() >= renew_at:
            await session.renew(ttl_s, may_write=not store.etcd_health.is_full)
        await self._refresh_cluster_state()
        await self._reprobe_after_quorum_loss()
        await self._keep_loops_running()
        if not store.etcd_health.is_full:
            await session.register(store.cluster.local)
            # Release only after registering. A primary that crashed then gets no head start, and a
            # secondary with its table gets one from a primary that gives way.
            if store.cluster.role is Role.PRIMARY or store.has_table:
                await session.release_dead_term()
        await store.elector.run_cycle()
        if not store.etcd_health.is_full:
            if store.is_master():
                await session.save_versions(update_versions(store.cluster))
            await store.clock_exchange.publish_if_due(store.local.server)

    @property
    def _can_extend_lease(self) -> bool:
        """Whether slow mode has a longer etcd lease."""
        return self._store.slow_mode.lease_ttl_s > self._store.lease_ttl_s

    def _choose_lease_ttl_s(self) -> int:
        """Return the etcd lease TTL to use, and give up a lease that has another.

        That ends a master's term, because its successor only knows the TTL of its election.
        """
        store = self._store
        if not self._can_extend_lease:
            store.slow_mode.end()
        ttl_s = store.slow_mode.lease_ttl_s if store.slow_mode.is_active else store.lease_ttl_s
        store.etcd.expected_latency_s = ttl_s / 5 if store.slow_mode.is_active else 0.0
        if ttl_s != store.session.requested_ttl_s:
            store.elector.step_down()
            store.session.abandon_lease()
        return ttl_s

    async def _update_key_prefix(self, finder: EtcdPrefixResolver) -> None:
        """Switch to a different etcd key prefix if the peers turn out to be using it."""
        store = self._store
        await finder.save_if_confirmed(store.cluster)
        prefix = await finder.find(store.local, store.replica.lineage.meta.cluster)
        # There is no need to step down first: the prefix changes only before any peer has been
        # seen, and a server cannot become master without a peer.
        if prefix != store.etcd.prefix:
            await store.session.revoke_lease()
            await self._cluster_watch.stop()
            await store.table_watch.stop()
            await store.relay_channel.watch.stop()
            store.etcd.prefix = prefix

    async def _refresh_cluster_state(self) -> None:
        """Read the cluster state from etcd, and pass it to the monitors and the elector."""
        store = self._store
        view = store.view()
        store.rollback_detector.review_retries(view.term if view.master else 0, view.failover_s)
        # Capture these first. The replica or a client may advance while the response is in flight,
        # which would look as if etcd had lost a write.
        local_write = store.replica.lineage.last_write
        suspected_term = store.rollback_detector.suspected_term
        started_at = clock.elapsed_s()
        cluster = await store.session.read_cluster_state(store.local)
        cluster = replace(cluster, versions=update_versions(cluster))
        if cluster.lineage.contains(local_write):  # Otherwise, a repair will raise the term.
            store.rollback_detector.verify(suspected_term, cluster.lineage)
        store.etcd_health.record_latency(clock.elapsed_s() - started_at)
        store.clock_exchange.update_offsets(started_at)
        store.handover.update(
            cluster, clock.elapsed_s(), is_master=store.is_master(), can_elect=store.can_elect
        )
        self._update_outdated_license(cluster)
        local = self._build_local_info(cluster, local_write)
        store.lag_monitor.update(
            store.replica.lineage, cluster.lineage.last_write, store.etcd.timeout_s
        )
        snapshot = replace(
            cluster,
            local=local,
            is_giving_way=store.outdated_license.is_giving_way,
            is_due_to_give_way=store.outdated_license.should_hand_over,
        )
        store.elector.update_cluster_state(snapshot)
        store.publish_view()
        store.on_read()

    def _update_outdated_license(self, cluster: ClusterState) -> None:
        store = self._store
        cluster = replace(cluster, local=replace(cluster.local, is_slow=store.slow_mode.is_active))
        peer = cluster.other_candidate
        report = store.session.get_health(peer.server) if peer else None
        store.outdated_license.update(
            cluster, report.health if report else "", clock.elapsed_s(), can_elect=store.can_elect
        )

    def _build_local_info(self, cluster: ClusterState, local_write: WriteId) -> PublishedServerInfo:
        """Return this server's etcd record, updated with the state that affects elections.

        ``local_write`` is the last write in the local replica. If etcd has lost it, as after a
        restore from a backup, the record tells the peers not to serve until it is recovered.
        """
        store = self._store
        lost_write = []
        if not cluster.lineage.contains(local_write):
            lost_write = [local_write.term, local_write.writes]
        # The first election must wait for any server that has granted seats before.
        required_servers = [] if cluster.is_bootstrapped else sorted(store.prober.previous_masters)
        handover = store.handover
        has_table = store.replica.cache is not None and not lost_write
        # This server cannot run for master before its probes end, so a failback must wait too.
        has_probed = store.prober.has_probed and not self._was_quorum_lost
        earliest_return_s = 0
        if handover.stepped_aside_term:
            # Convert it once, because every change to the record makes all servers poll.
            delay_s = handover.earliest_return_at - clock.elapsed_s()
            earliest_return_s = store.cluster.local.earliest_return_s or int(
                clock.wall_s() + delay_s
            )
        is_master = store.is_master()
        prefers_peer = handover.stepped_aside_term or store.outdated_license.is_giving_way
        return replace(
            cluster.local,
            is_ready=has_table and not prefers_peer,
            has_vote=store.local_member.is_voting and has_probed,
            is_slow=store.slow_mode.is_active,
            stranded_clients=handover.stranded_clients,
            stranded_term=handover.stranded_term,
            stepped_aside_term=handover.stepped_aside_term,
            earliest_return_s=earliest_return_s,
            relayed_count=store.relayed_clients.count if is_master else 0,
            relayed_stranded=store.relayed_clients.stranded if is_master else [],
            # These two field names are fixed by the wire format.
            brings=lost_write,
            awaits=required_servers,
        )

    @property
    def _was_quorum_lost(self) -> bool:
        return clock.elapsed_s() > self._quorum_valid_until + QUORUM_LOSS_GRACE_S

    # --- Background tasks ---

    async def _reprobe_after_quorum_loss(self) -> None:
        """After regaining a quorum, require a new probe of the peers before the next election.

        A peer may have started serving standalone during the outage, so electing a master could
        cause split-brain. Brief outages are ignored.
        """
        store = self._store
        if not store.cluster.peers:
            return
        if self._was_quorum_lost:
            await self._probe_loop.stop()  # Discard any probes that began during the outage.
            store.prober.has_probed = False
        self._quorum_valid_until = store.elector.lease_valid_until

    async def _stop_stalled_watches(self) -> None:
        """Stop the etcd watches if they may have stalled, so that the caller can restart them.

        A watch on a frozen etcd member stays open but delivers nothing. The symptoms are that other
        requests have failed over to a different member, or that a lagging replica stops advancing.
        """
        store = self._store
        write_id = store.replica.lineage.last_write
        now = clock.elapsed_s()
        has_endpoint_changed = self._watched_url != store.etcd.url
        self._watched_url = store.etcd.url
        is_caught_up = write_id == store.cluster.lineage.last_write
        has_advanced = write_id != self._last_replicated_write
        self._last_replicated_write = write_id
        if is_caught_up or has_advanced:
            self._last_progress_at = now
        if has_endpoint_changed:
            await store.relay_channel.watch.stop()
        if has_endpoint_changed or now > self._last_progress_at + store.etcd.timeout_s:
            self._last_progress_at = now
            await self._cluster_watch.stop()
            if store.replica.cache:  # Do not interrupt a full load of the table.
                await store.table_watch.stop()

    async def _keep_loops_running(self) -> None:
        """Start or restart the background tasks that this server currently needs."""
        store = self._store
        await self._stop_stalled_watches()
        self._cluster_watch.ensure_running()
        await store.relay_channel.after_poll()
        self._probe_loop.ensure_running()
        if store.local_member.url:
            self._local_member_loop.ensure_running()
        # Never replicate another triad's table, which would later be mistaken for this triad's.
        if store.elector.is_standby and not store.cluster.has_foreign_table:
            store.table_watch.ensure_running()

    async def _watch_cluster(self) -> None:
        """Trigger a poll whenever a ``live/`` key changes, such as the master key."""
        store = self._store
        async with aclosing(store.etcd.watch(LIVE_PREFIX, store.session.revision)) as changes:
            async for _ in changes:
                store.request_poll()

    async def _check_health(self) -> None:
        store = self._store
        await asyncio.sleep(self._poll_interval_s)
        await store.etcd_health.check(
            reclaim_space=store.session.holds_master_key or not store.view().master
        )
        store.publish_view()

    async def _check_local_member(self) -> None:
        store = self._store
        was_voting = store.local_member.is_voting
        await store.local_member.check(
            store.session.etcd_cluster_id, is_etcd_available=not store.etcd_health.last_error
        )
        if store.local_member.is_voting != was_voting:
            store.publish_view()
        if store.local_member.is_voting:
            await asyncio.sleep(self._poll_interval_s)

    async def _probe_missing_servers(self) -> None:
        """Check over HTTP whether absent peers are running as single servers (split-brain)."""
        store = self._store
        prober = store.prober
        standalone = prober.standalone_tracker
        cluster_id = store.cluster.lineage.meta.cluster or store.replica.lineage.meta.cluster
        if prober.has_probed:
            await prober.probe([*store.cluster.missing_servers, *standalone.servers], cluster_id)
        else:
            # The first round covers all peers, because after a power failure, etcd can still list
            # a server that has restarted as standalone.
            peers = [server for server in store.local.servers if server != store.local.server]
            await prober.probe(peers, cluster_id)
            store.request_poll()  # Elections wait for this round.
        interval_s = STANDALONE_PROBE_INTERVAL_S if standalone.servers else MISSING_PROBE_INTERVAL_S
        await asyncio.sleep(interval_s)
