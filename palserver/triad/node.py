"""`TriadNode`, a running server of a triad, and the function that connects it to etcd."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from palclient.errors import ConfigError
from palserver import clock
from palserver.config.files.loader import Files
from palserver.config.host.machine import get_server_host
from palserver.config.message_context import name_keys
from palserver.config.settings import Settings
from palserver.events.event import Event
from palserver.licensing.rules.pool_lines import licensed_lines
from palserver.model import timing
from palserver.model.alerts import Condition
from palserver.model.clock_trust import Epochs
from palserver.model.digests import digest_configuration, with_access_keys
from palserver.model.matched_text import LOG_PARTNER
from palserver.model.requests import ClientCall
from palserver.model.seats import SeatRecord
from palserver.node.master import Pending
from palserver.node.node import Node
from palserver.state_dir.debug_log import DebugLog
from palserver.store.base import Term
from palserver.triad import configuration
from palserver.triad.election.readiness import OwnVote, find_own_url
from palserver.triad.etcd.gateway import end_task
from palserver.triad.etcd.health import TWO_LOST, TWO_LOST_OF_OWN_ETCD
from palserver.triad.health_exchange import heard_conditions, tell_condition
from palserver.triad.history.collector import SharedHistory
from palserver.triad.monitoring.alerts import describe_absence
from palserver.triad.prefix import PrefixFinder
from palserver.triad.replication.migration import grow, open_copy
from palserver.triad.store import EtcdStore

LAST_COPY_S = 1.0
"""How long a stopping server may take to copy its usage history to etcd.

The time is short, because a stopping master hands over to the next master only after the copying.
"""

TELL_S = 1.0

log = logging.getLogger("palserver")


def open_store(settings: Settings, files: Files) -> EtcdStore:
    """Return the object that keeps the seat table in etcd for a server of a triad.

    If the state folder is from a former single server, that server's held seats are moved into the
    triad's local copy. Nothing is sent to etcd yet. Raises ConfigError.
    """
    etcd = configuration.new_client(settings, files)
    grow(settings.state_dir)
    ttl_s = configuration.with_ttl(settings, files.license).ttl or 0.0
    store = EtcdStore(
        etcd,
        open_copy(settings.state_dir),
        configuration.presence_of(files),
        lease_s=configuration.lease_s(files.license),
        dead_s=timing.held_s(max(ttl_s, timing.DEAD_S)),
    )
    own_url = _find_own_member(settings, files, etcd.urls)
    store.vote = OwnVote(etcd, own_url)
    store.health.own_url = own_url
    store.health.recipe = TWO_LOST if settings.with_etcd else TWO_LOST_OF_OWN_ETCD
    if not settings.etcd_prefix:
        vendors = configuration.list_vendors(files)
        store.prefix = PrefixFinder(etcd, settings.state_dir, vendors, store.own.servers)
    return store


def _find_own_member(settings: Settings, files: Files, urls: Sequence[str]) -> str:
    """Return the URL of the etcd member on this machine; empty if ``urls`` has none."""
    # Members that palserver has configured are also told apart if they share a host.
    with suppress(ConfigError):
        if (url := configuration.find_members(settings, files)[0].url()) in urls:
            return url
    others = [get_server_host(each) for each in files.license.servers if each is not files.server]
    return find_own_url(urls, get_server_host(files.server), others)


class TriadNode(Node):
    """A running server of a triad.

    Beyond what a single server does, it tells the other two about its files, its clock and its
    warnings, and copies its usage history to etcd.
    """

    store: EtcdStore

    storing_s = 0.0007  # three members of etcd, and the copies of two standbys

    def __init__(
        self, settings: Settings, files: Files, store: EtcdStore, debug_log: DebugLog, *, port: int
    ) -> None:
        self._etcd_tls = files.etcd_tls
        self._connected: set[str] = set()
        self._last_clocks: dict[str, Epochs] = {}
        super().__init__(settings, files, store, debug_log, port=port)
        self.history.file.create()
        store.own = replace(store.own, history=self.history.file.id)
        self.by_user = SharedHistory(store.etcd, self.history.file, self.name)
        self.by_host = SharedHistory(store.etcd, self.history.hosts, self.name)
        self._copies = [*self.by_user.copies, *self.by_host.copies]
        self._term = 0
        self._last_master = ""
        store.on_change = self.follow_roster
        store.clocks.own = self.trust.own
        store.health.member_faults = lambda: [each.text for each in self.notices.get("member", ())]

    def configure(self, files: Files) -> None:
        """Begin to use these settings, license and options, and tell the other servers about them.

        The server publishes its SERVER lines and hashes of its files through etcd, so that the
        servers can warn if their files differ.
        """
        self.settings = configuration.with_ttl(files.settings, files.license)
        super().configure(files)
        if self._etcd_tls and files.etcd_tls:
            self._etcd_tls.current = files.etcd_tls.current
        store = self.store
        own = configuration.presence_of(files, self.name)
        store.lease_s = configuration.lease_s(files.license)
        ttl_s = configuration.compared_ttl_s(files.settings, files.license)
        compared = replace(
            self.config, triad=tuple(own.servers), heartbeat_s=store.lease_s, ttl_s=ttl_s
        )
        # During an upgrade, servers of 0.3.0 compare ``digests`` with their own. So these cover the
        # lines that 0.3.0 would serve, and ``served_digests`` those that are really served.
        pools_of_0_3 = licensed_lines(files.license_of_0_3)
        self.digests = digest_configuration(compared, files.options, pools_of_0_3)
        self.names = dict(zip(own.servers, self.config.triad, strict=True))
        store.names |= self.names
        store.absent_servers.lines = dict(zip(own.servers, files.license.servers, strict=True))
        store.absent_servers.features = files.features
        store.absent_servers.has_tls = files.tls is not None
        digests = with_access_keys(self.digests, files.access_keys)
        served = digest_configuration(compared, files.options)
        store.own = replace(
            own, digests=digests, served_digests=served, history=self.history.file.id
        )
        store.wake()
        safe_s = configuration.safe_ttl_s(files.license)
        if self.config.ttl_s < safe_s:
            text = "With a --ttl below %g, clients can lose their seats in a failover."
            log.warning(name_keys(text % safe_s, self.settings))

    def call(self, call: ClientCall) -> Pending:
        """Accept a client's request, and return the future of its reply.

        A request that asks to be parked comes from a client that is searching for the master. Such
        a request is also passed to `SnapshotResetDetector`, which warns the administrator when
        clients keep searching although a master is serving.
        """
        if call.park_s:
            self.store.note_search(call)
        return super().call(call)

    def held(self) -> Iterable[SeatRecord]:
        """Return one seat record for each checkout that holds seats now.

        The master uses its own seat table, and a standby its replica of the table in etcd.
        """
        return super().held() if self.master else self.store.held()

    def in_use(self, feature: str) -> int:
        """Count the taken seats of a feature. A standby counts them in its replica."""
        return super().in_use(feature) if self.master else self.store.in_use(feature)

    async def run(self) -> None:
        """Serve whenever this server is elected, until `stop` is called.

        After `stop`, the server sends its remaining answers to clients, and copies its usage
        history to etcd a last time. Only then does it stop polling etcd.
        """
        working = asyncio.create_task(self.store.run())
        working.add_done_callback(lambda _: self.stop())
        copying = [asyncio.create_task(each.keep()) for each in self._copies]
        try:
            await super().run()
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_COPY_S):
                    await self.history.flush()
                    for each in self._copies:
                        await each.copy()
        finally:
            for task in (*copying, working):
                await end_task(task)
        if not working.cancelled():
            working.result()

    def conditions(self) -> dict[str, Condition]:
        """Return the health and warnings of this server and the other running ones, by name."""
        return heard_conditions(self.store) | super().conditions()

    async def share_condition(self) -> None:
        """Publish this server's health and warnings in etcd every second, until cancelled.

        The consoles of the other two servers read them from there.
        """
        while True:
            await tell_condition(self.store, self.conditions()[self.name])
            await asyncio.sleep(TELL_S)

    def _note_term(self, term: Term) -> None:
        detail = f"{self.name} has become master"
        if self._last_master == self.name:
            detail += " again"
        elif self._last_master:
            detail += f" in place of {self._last_master}"
        detail += f" (term {term.number})."
        for server in self.store.roster.absent:
            absence = describe_absence(server, self.store.absent_servers)
            detail += f" {self.names.get(server, server)} {absence}"
        self.events.note([Event(0, "master", detail=detail)])
        self._last_master = self.name

    def follow_clock(self) -> None:
        """Read this server's clock, and compare it with the clocks of the other two servers."""
        clocks = self.store.clocks
        peers = self.store.roster.peers
        self.trust.others = {
            each.name: clocks.seen[each.server] for each in peers if each.server in clocks.seen
        }
        # A failover must not leave a wrong clock without its second opponent. So the clock of a
        # server that has left still counts, until the license no longer names that server.
        self._last_clocks = {
            server: each
            for server, each in (self._last_clocks | clocks.seen).items()
            if server in self.store.own.servers and server != self.store.own.server
        }
        self.trust.voters = list(self._last_clocks.values())
        super().follow_clock()
        clocks.own = self.trust.own

    def is_in_production(self) -> bool:
        """Whether this server is master or standby with its current SERVER lines.

        A server that holds back never shows ``standby``. It counts as one if its master already
        serves with the same lines, since waiting would then only prevent a failover.
        """
        roster = self.store.roster
        servers = self.store.own.servers
        # After a reread, the state describes the previous lines until the next poll of etcd.
        if roster.own.servers != servers:
            return False
        master = roster.others.get(roster.master) if self.store.view().master else None
        return super().is_in_production() or (master is not None and master.servers == servers)

    def is_store_late(self) -> bool:
        """Whether clients' requests must wait, to give the server time to renew its etcd lease.

        The server normally renews its etcd lease after at most 25 % of the lease's length. The
        result is True when 40 % has passed without a renewal. A flood of requests could otherwise
        delay the renewal until this server is no longer master.
        """
        session = self.store.session
        return session.renewed_at + 0.4 * session.lease_s < clock.elapsed_s() < session.valid_until

    def follow_roster(self) -> None:
        """Update the servers' roles and ports after a read of etcd, and log who starts or stops.

        The roles and ports can differ from those in this server's license. If the three licenses
        list the SERVER lines in different orders, the roles go by the alphabetical order of the
        host names. If a SERVER line has no port, that server picks a free port and reports it
        through etcd.
        """
        roster = self.store.roster
        if roster.own.servers == self.store.own.servers:
            self.names |= {
                each.server: each.name for each in (roster.own, *roster.peers) if each.name
            }
            triad = tuple(self.names[server] for server in roster.order)
            if (roster.role, triad) != (self.files.role, self.config.triad):
                self.files = replace(self.files, role=roster.role)
                self.config = replace(self.config, role=roster.role, triad=triad)
        if self._term != roster.lineage.last_write.term:
            # A restored etcd, which may lack days of the history, begins with a new term too.
            self._term = roster.lineage.last_write.term
            for each in self._copies:
                each.note()
        if not self.store.is_master():
            masters = roster.lineage.meta.masters.values()
            self._last_master = next((name for name, until_s in masters if not until_s), "")
        self._log_links()
        # Before the parked requests are served: a new master may have the wrong clock.
        self.follow_clock()
        self._follow_store()

    def _log_links(self) -> None:
        """Log which other servers this master has gained or lost contact with.

        The lines are worded as in FLEXnet's debug log, such as "Lost connection to lic2".
        """
        store = self.store
        present = {each.name for each in store.roster.peers if store.view().quorum}
        for name in sorted(self._connected - present):
            log.info("Lost connection to %s", name.partition("@")[2])
        if self._connected and not present:
            log.info("Lost quorum")
        if not store.is_master():
            present = set()
        for name in sorted(present - self._connected):
            log.info("%s %s", LOG_PARTNER, name.partition("@")[2])
        self._connected = present
