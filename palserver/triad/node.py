"""`TriadNode`, a running server of a triad, and the function that connects it to etcd."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from palclient.errors import ConfigError
from palserver import clock
from palserver.config.files.loader import LoadedFiles
from palserver.config.host.machine import get_server_host
from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.config.settings import Settings
from palserver.events.event import AuditEvent
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.model import timing
from palserver.model.alerts import ServerHealth
from palserver.model.clock_trust import ClockOffsets
from palserver.model.digests import digest_configuration, with_access_keys
from palserver.model.matched_text import LOG_PEER_CONNECTED
from palserver.model.requests import ClientCall
from palserver.model.seats import SeatRecord
from palserver.node.master import ResponseFuture
from palserver.node.node import ServerNode
from palserver.state_dir.debug_log import DebugLog
from palserver.store.base import MasterTerm
from palserver.triad import configuration
from palserver.triad.election.readiness import LocalEtcdMemberMonitor, find_local_member_url
from palserver.triad.etcd.gateway import cancel_and_wait
from palserver.triad.etcd.health import REBUILD_EXTERNAL_ADVICE, REBUILD_MANAGED_ADVICE
from palserver.triad.health_exchange import publish_local_health, read_peer_health
from palserver.triad.history.collector import HistoryCollector
from palserver.triad.monitoring.alerts import describe_missing_server
from palserver.triad.prefix import KeyPrefixFinder
from palserver.triad.replication.migration import migrate_to_triad, open_local_copy
from palserver.triad.store import EtcdStore

FINAL_BACKUP_TIMEOUT_S = 1.0
"""How long a stopping server may take to copy its usage history to etcd.

The time is short, because a stopping master hands over to the next master only after the copying.
"""

HEALTH_PUBLISH_INTERVAL_S = 1.0

log = logging.getLogger("palserver")


def open_store(settings: Settings, files: LoadedFiles) -> EtcdStore:
    """Return the object that keeps the seat table in etcd for a server of a triad.

    If the state folder is from a former single server, that server's held seats are moved into the
    triad's local copy. Nothing is sent to etcd yet. Raises ConfigError.
    """
    etcd = configuration.create_etcd_client(settings, files)
    migrate_to_triad(settings.state_dir)
    ttl_s = configuration.with_default_ttl(settings, files.license).ttl or 0.0
    store = EtcdStore(
        etcd,
        open_local_copy(settings.state_dir),
        configuration.build_server_info(files),
        lease_ttl_s=configuration.etcd_lease_ttl_s(files.license),
        retired_id_ttl_s=timing.with_drift_margin_s(max(ttl_s, timing.MIN_TOMBSTONE_LIFETIME_S)),
    )
    own_url = _find_local_etcd_url(settings, files, etcd.urls)
    store.local_member = LocalEtcdMemberMonitor(etcd, own_url)
    store.etcd_health.local_url = own_url
    store.etcd_health.rebuild_advice = (
        REBUILD_MANAGED_ADVICE if settings.with_etcd else REBUILD_EXTERNAL_ADVICE
    )
    if not settings.etcd_prefix:
        vendors = configuration.list_vendors(files)
        store.prefix_finder = KeyPrefixFinder(
            etcd, settings.state_dir, vendors, store.local.servers
        )
    return store


def _find_local_etcd_url(settings: Settings, files: LoadedFiles, urls: Sequence[str]) -> str:
    """Return the URL of the etcd member on this machine; empty if ``urls`` has none."""
    # Members that palserver has configured are also told apart if they share a host.
    with suppress(ConfigError):
        if (url := configuration.find_etcd_members(settings, files)[0].url()) in urls:
            return url
    others = [get_server_host(each) for each in files.license.servers if each is not files.server]
    return find_local_member_url(urls, get_server_host(files.server), others)


class TriadNode(ServerNode):
    """A running server of a triad.

    Beyond what a single server does, it tells the other two about its files, its clock and its
    warnings, and copies its usage history to etcd.
    """

    store: EtcdStore

    store_cpu_cost_s = 0.0007  # three members of etcd, and the copies of two standbys

    def __init__(
        self,
        settings: Settings,
        files: LoadedFiles,
        store: EtcdStore,
        debug_log: DebugLog,
        *,
        port: int,
    ) -> None:
        self._etcd_tls = files.etcd_tls
        self._connected_peers: set[str] = set()
        self._last_peer_clocks: dict[str, ClockOffsets] = {}
        super().__init__(settings, files, store, debug_log, port=port)
        self.history.user_history.create()
        store.local = replace(store.local, history=self.history.user_history.id)
        self.user_history = HistoryCollector(store.etcd, self.history.user_history, self.name)
        self.host_history = HistoryCollector(store.etcd, self.history.host_history, self.name)
        self._history_backups = [*self.user_history.backups, *self.host_history.backups]
        self._last_seen_term = 0
        self._last_master_name = ""
        store.on_change = self.on_cluster_change
        store.clock_exchange.local_offsets = self.clock_monitor.local
        store.etcd_health.get_local_faults = lambda: [
            each.text for each in self.alerts_by_source.get("member", ())
        ]

    def configure(self, files: LoadedFiles) -> None:
        """Begin to use these settings, license and options, and tell the other servers about them.

        The server publishes its SERVER lines and hashes of its files through etcd, so that the
        servers can warn if their files differ.
        """
        self.settings = configuration.with_default_ttl(files.settings, files.license)
        super().configure(files)
        if self._etcd_tls and files.etcd_tls:
            self._etcd_tls.current = files.etcd_tls.current
        store = self.store
        own = configuration.build_server_info(files, self.name)
        store.lease_ttl_s = configuration.etcd_lease_ttl_s(files.license)
        ttl_s = configuration.ttl_for_digest_s(files.settings, files.license)
        compared = replace(
            self.config, triad=tuple(own.servers), heartbeat_s=store.lease_ttl_s, ttl_s=ttl_s
        )
        # During an upgrade, servers of 0.3.0 compare ``digests`` with their own. So these cover the
        # lines that 0.3.0 would serve, and ``served_digests`` those that are really served.
        pools_of_0_3 = build_pool_lines(files.legacy_license)
        self.digests = digest_configuration(compared, files.options, pools_of_0_3)
        self.server_names = dict(zip(own.servers, self.config.triad, strict=True))
        store.server_names |= self.server_names
        store.prober.server_lines = dict(zip(own.servers, files.license.servers, strict=True))
        store.prober.features = files.features
        store.prober.has_tls = files.tls is not None
        digests = with_access_keys(self.digests, files.access_keys)
        served = digest_configuration(compared, files.options)
        store.local = replace(
            own, digests=digests, served_digests=served, history=self.history.user_history.id
        )
        store.request_poll()
        safe_s = configuration.min_safe_ttl_s(files.license)
        if self.config.ttl_s < safe_s:
            text = "With a --ttl below %g, clients can lose their seats in a failover."
            log.warning(replace_flags_with_ini_keys(text % safe_s, self.settings))

    def handle_call(self, call: ClientCall) -> ResponseFuture:
        """Accept a client's request, and return the future of its reply.

        A request that asks to be parked comes from a client that is searching for the master. Such
        a request is also passed to `SnapshotResetDetector`, which warns the administrator when
        clients keep searching although a master is serving.
        """
        if call.park_s:
            self.store.on_master_search(call)
        return super().handle_call(call)

    def held_checkouts(self) -> Iterable[SeatRecord]:
        """Return one seat record for each checkout that holds seats now.

        The master uses its own seat table, and a standby its replica of the table in etcd.
        """
        return super().held_checkouts() if self.master else self.store.held_checkouts()

    def seats_in_use(self, feature: str) -> int:
        """Count the taken seats of a feature. A standby counts them in its replica."""
        return super().seats_in_use(feature) if self.master else self.store.in_use(feature)

    async def run(self) -> None:
        """Serve whenever this server is elected, until `stop` is called.

        After `stop`, the server sends its remaining answers to clients, and copies its usage
        history to etcd a last time. Only then does it stop polling etcd.
        """
        working = asyncio.create_task(self.store.run())
        working.add_done_callback(lambda _: self.stop())
        copying = [asyncio.create_task(each.run()) for each in self._history_backups]
        try:
            await super().run()
            with suppress(TimeoutError):
                async with asyncio.timeout(FINAL_BACKUP_TIMEOUT_S):
                    await self.history.flush()
                    for each in self._history_backups:
                        await each.sync()
        finally:
            for task in (*copying, working):
                await cancel_and_wait(task)
        if not working.cancelled():
            working.result()

    def health_by_server(self) -> dict[str, ServerHealth]:
        """Return the health and warnings of this server and the other running ones, by name."""
        return read_peer_health(self.store) | super().health_by_server()

    async def publish_health(self) -> None:
        """Publish this server's health and warnings in etcd every second, until cancelled.

        The consoles of the other two servers read them from there.
        """
        while True:
            await publish_local_health(self.store, self.health_by_server()[self.name])
            await asyncio.sleep(HEALTH_PUBLISH_INTERVAL_S)

    def _record_new_term(self, term: MasterTerm) -> None:
        detail = f"{self.name} has become master"
        if self._last_master_name == self.name:
            detail += " again"
        elif self._last_master_name:
            detail += f" in place of {self._last_master_name}"
        detail += f" (term {term.number})."
        for server in self.store.cluster.missing_servers:
            absence = describe_missing_server(server, self.store.prober)
            detail += f" {self.server_names.get(server, server)} {absence}"
        self.events.record([AuditEvent(0, "master", detail=detail)])
        self._last_master_name = self.name

    def poll_clock(self) -> None:
        """Read this server's clock, and compare it with the clocks of the other two servers."""
        clocks = self.store.clock_exchange
        peers = self.store.cluster.peers
        self.clock_monitor.peers = {
            each.name: clocks.offsets_by_server[each.server]
            for each in peers
            if each.server in clocks.offsets_by_server
        }
        # A failover must not leave a wrong clock without its second opponent. So the clock of a
        # server that has left still counts, until the license no longer names that server.
        self._last_peer_clocks = {
            server: each
            for server, each in (self._last_peer_clocks | clocks.offsets_by_server).items()
            if server in self.store.local.servers and server != self.store.local.server
        }
        self.clock_monitor.last_known_peers = list(self._last_peer_clocks.values())
        super().poll_clock()
        clocks.local_offsets = self.clock_monitor.local

    def is_in_production(self) -> bool:
        """Whether this server is master or standby with its current SERVER lines.

        A server that holds back never shows ``standby``. It counts as one if its master already
        serves with the same lines, since waiting would then only prevent a failover.
        """
        roster = self.store.cluster
        servers = self.store.local.servers
        # After a reread, the state describes the previous lines until the next poll of etcd.
        if roster.local.servers != servers:
            return False
        master = roster.other_servers.get(roster.master) if self.store.view().master else None
        return super().is_in_production() or (master is not None and master.servers == servers)

    def is_store_lagging(self) -> bool:
        """Whether clients' requests must wait, to give the server time to renew its etcd lease.

        The server normally renews its etcd lease after at most 25 % of the lease's length. The
        result is True when 40 % has passed without a renewal. A flood of requests could otherwise
        delay the renewal until this server is no longer master.
        """
        session = self.store.session
        return (
            session.renewed_at + 0.4 * session.lease_ttl_s < clock.elapsed_s() < session.valid_until
        )

    def on_cluster_change(self) -> None:
        """Update the servers' roles and ports after a read of etcd, and log who starts or stops.

        The roles and ports can differ from those in this server's license. If the three licenses
        list the SERVER lines in different orders, the roles go by the alphabetical order of the
        host names. If a SERVER line has no port, that server picks a free port and reports it
        through etcd.
        """
        roster = self.store.cluster
        if roster.local.servers == self.store.local.servers:
            self.server_names |= {
                each.server: each.name for each in (roster.local, *roster.peers) if each.name
            }
            triad = tuple(self.server_names[server] for server in roster.role_order)
            if (roster.role, triad) != (self.files.role, self.config.triad):
                self.files = replace(self.files, role=roster.role)
                self.config = replace(self.config, role=roster.role, triad=triad)
        if self._last_seen_term != roster.lineage.last_write.term:
            # A restored etcd, which may lack days of the history, begins with a new term too.
            self._last_seen_term = roster.lineage.last_write.term
            for each in self._history_backups:
                each.on_change()
        if not self.store.is_master():
            masters = roster.lineage.meta.masters.values()
            self._last_master_name = next((name for name, until_s in masters if not until_s), "")
        self._log_peer_changes()
        # Before the parked requests are served: a new master may have the wrong clock.
        self.poll_clock()
        self._on_store_change()

    def _log_peer_changes(self) -> None:
        """Log which other servers this master has gained or lost contact with.

        The lines are worded as in FLEXnet's debug log, such as "Lost connection to lic2".
        """
        store = self.store
        present = {each.name for each in store.cluster.peers if store.view().quorum}
        for name in sorted(self._connected_peers - present):
            log.info("Lost connection to %s", name.partition("@")[2])
        if self._connected_peers and not present:
            log.info("Lost quorum")
        if not store.is_master():
            present = set()
        for name in sorted(present - self._connected_peers):
            log.info("%s %s", LOG_PEER_CONNECTED, name.partition("@")[2])
        self._connected_peers = present
