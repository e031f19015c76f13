"""The `Store` of a server in a triad, which keeps the seats in etcd.

The server polls etcd about every 0.75 s: it renews its etcd lease, reads which servers run and who
is master, and lets the `Election` act on that. Background loops follow the seat table, notice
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
from palserver.store.base import StoreError, Term, View
from palserver.triad.election.elector import Election
from palserver.triad.election.missing_servers import AbsentServers
from palserver.triad.election.readiness import BEHIND, NO_PARTNER, NO_VOTE, Lag, OwnVote
from palserver.triad.election.roster import Presence, Roster
from palserver.triad.election.session import LIVE, EtcdSession
from palserver.triad.etcd.background_loop import BackgroundLoop
from palserver.triad.etcd.client import Etcd, EtcdError
from palserver.triad.etcd.gateway import TIMEOUT_PREFIX
from palserver.triad.etcd.health import Health
from palserver.triad.etcd.member_config import new_leader_s
from palserver.triad.monitoring.alerts import growth_alerts, repair_alerts, waiting_cause
from palserver.triad.monitoring.clock_exchange import Clocks
from palserver.triad.monitoring.rollback import SnapshotResetDetector
from palserver.triad.prefix import PrefixFinder
from palserver.triad.replication.lineage import Lineage, WriteId
from palserver.triad.replication.local_copy import LocalCopy
from palserver.triad.replication.replica import Replica

POLL_LIMIT_S = 0.75
"""The longest time between two polls of etcd.

It is below a second, so that when the master has crashed, a standby polls at least once during the
last second of the master's etcd lease. Having seen that, it may take over sooner.
"""

ASK_ABSENT_S = 3.0
"""The pause before absent servers are asked for their status again."""

ASK_LONE_S = 1.0
"""The pause between status requests while a machine of the triad runs as a single server."""

QUORUM_GAP_S = 2.0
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
        self, etcd: Etcd, copy: LocalCopy, own: Presence, *, lease_s: int, dead_s: float
    ) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self.on_read = self.on_change
        self.own = own
        self.lease_s = lease_s
        self.etcd = etcd
        self.session = EtcdSession(etcd)
        self.absent_servers = AbsentServers()
        self.clocks = Clocks(etcd, self.session)
        self.prefix: PrefixFinder | None = None
        self.names: dict[str, str] = {}
        self._copy = copy
        self.health = Health(etcd)
        self.vote = OwnVote(etcd, "")
        self._lag = Lag()
        self._replica = Replica(etcd, copy, dead_s)
        self._snapshot_reset = SnapshotResetDetector(copy.lineage)
        self._wake = asyncio.Event()
        self._table_watch = BackgroundLoop(lambda: self._replica.follow(self._note_progress))
        self._roster_watch = BackgroundLoop(self._watch_roster)
        self._health_loop = BackgroundLoop(self._check_health)
        self._absence_loop = BackgroundLoop(self._ask_absent_servers)
        self._vote_loop = BackgroundLoop(self._check_vote)
        self._watched_url = etcd.url
        # The replica's last write, and since when the replica has been stuck there behind etcd.
        self._stuck_at = WriteId()
        self._stuck_since = NEVER
        self._joined_as = own.server, lease_s
        self._quorum_until = LONG_AGO
        self._election = Election(
            session=self.session,
            replica=self._replica,
            health=self.health,
            absent_servers=self.absent_servers,
            table_watch=self._table_watch,
            wake=self.wake,
            roster=Roster(own=own),
        )
        # The cluster id until there is a table. It is random, because clients would believe two new
        # servers that name the same cluster.
        self._no_cluster = secrets.token_hex(16)
        self._view = self._new_view()

    # --- for the server ---------------------------------------------------------------------------

    @property
    def roster(self) -> Roster:
        """Which servers were running, and in which role, when etcd was last read."""
        return self._election.roster

    async def lead(self, features: Mapping[str, int]) -> Term:
        """Wait until this server is elected master, and return the new term with its seat table.

        An earlier term of this server ends first. ``features`` has the number of licensed seats of
        each feature.
        """
        wanted = self._election.next_term()
        self.wake()
        term = await wanted
        # The poll that has won may not have updated the view yet. With the term and cluster id
        # from before the election in its first answers, clients would lose their seats.
        self._view = self._new_view()
        term.table.resize(features)
        return term

    async def write(self, records: Sequence[Record]) -> None:
        """Store the master's changes to the seat table in etcd.

        Raises StoreError if etcd does not confirm them. This server then stops being master.
        """
        advice = "Clients ask again. If this lasts, `palclient doctor` names the cause."
        if self._election.fence is None:
            raise StoreError("The term has ended before a write.", advice=advice)
        try:
            await self._replica.write(records, self._election.fence)
        except EtcdError as error:
            # The write may have happened or not, so the master no longer knows the table.
            self._election.end_term()
            self.health.is_full |= error.is_out_of_space
            raise StoreError(f"etcd has not confirmed a write: {error}.", advice=advice) from error

    def is_master(self) -> bool:
        """Whether this server is still master in the term that `lead` has last returned."""
        return self._election.is_master

    def held(self) -> Iterable[SeatRecord]:
        """Return one seat record for each checkout in this server's replica of the seat table."""
        return self._replica.stored.table.held() if self._replica.stored else ()

    def in_use(self, feature: str) -> int:
        """Count the seats of a feature that this server has seen taken in etcd."""
        return self._replica.stored.table.in_use(feature) if self._replica.stored else 0

    def note_search(self, call: ClientCall) -> None:
        """Pass a request from a client that searches for the master to `SnapshotResetDetector`.

        If all three machines were rolled back to snapshots of their disks, the master has an older
        term than running clients have seen. Those clients ignore it and keep searching. The
        detector notices that from their requests, and the status then shows a warning.
        """
        if self.view().master:
            self._snapshot_reset.note(call, self.roster.lineage, is_master=self.is_master())

    def view(self) -> View:
        """Return what the status says of the triad: the master, the quorum and the warnings.

        The result comes from the last successful poll of etcd. If that poll is so long ago that
        this server's etcd lease may have ended, the result says that there is no quorum.
        """
        if self._view.quorum and clock.elapsed_s() >= self._election.valid_until:
            self.health.failure = self.health.failure or f"{TIMEOUT_PREFIX} within the lease"
            self._view = self._new_view()
        return self._view

    async def close(self) -> None:
        """Stop serving, tell the other servers that this one leaves, and close the connections."""
        self._election.close()
        with suppress(EtcdError):
            await self.session.leave()
        watches = self._table_watch, self._roster_watch
        for loop in (*watches, self._health_loop, self._absence_loop, self._vote_loop):
            await loop.stop()
        await self.etcd.close()
        self._copy.close()

    def wake(self) -> None:
        """Poll etcd now, instead of waiting for the next regular poll."""
        self._wake.set()

    async def run(self) -> None:
        """Poll etcd and take part in elections, until cancelled.

        Raises ConfigError if etcd has keys that this release cannot read.
        """
        while True:
            self._wake.clear()
            began = clock.elapsed_s()
            try:
                await self._poll()
                self.health.failure = ""
                pause_s = self._next_poll_at(began) - clock.elapsed_s()
            except EtcdError as error:
                self.health.failure = str(error)
                pause_s = self._poll_s / 2
                self.health.is_full |= error.is_out_of_space
            except (ValueError, TypeError, KeyError) as error:
                raise ConfigError(
                    f"Cannot read the keys in etcd: {error!r}.",
                    advice="Install the palserver that wrote them, or use another --etcd-prefix.",
                ) from error
            self._publish()
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._wake.wait()

    # --- one poll of etcd -------------------------------------------------------------------------

    @property
    def _poll_s(self) -> float:
        return min(POLL_LIMIT_S, self.lease_s / 4)

    def _next_poll_at(self, last_began: float) -> float:
        """Return when to poll etcd again, after a poll that began at ``last_began``.

        Normally that is when this server's etcd lease is due for renewal. After the master key has
        vanished, this server must wait until the old master has surely stopped. If that wait ends
        before the renewal is due, the result is the end of the wait.
        """
        vacant_at = self.session.vacant_at(self.roster.lineage.last_write.token)
        renew_at = self.session.renewed_at + self._poll_s
        return min(renew_at, vacant_at) if vacant_at > last_began else renew_at

    async def _poll(self) -> None:
        session = self.session
        self._health_loop.ensure_running()
        if self.prefix:
            await self._follow_prefix(self.prefix)
        # A reread has changed the SERVER line or the length of the lease, so the server joins anew.
        # It stops serving first, because `leave` lets the next master begin at once.
        if self._joined_as != (self.own.server, self.lease_s):
            self._election.end_term()
            self._joined_as = self.own.server, self.lease_s
            await session.leave()
        if not session.lease or clock.elapsed_s() >= session.renewed_at + self._poll_s / 2:
            await session.renew(self.lease_s, may_write=not self.health.is_full)
        await self._read()
        await self._note_quorum()
        await self._keep_loops_running()
        if not self.health.is_full:
            await session.announce(self.roster.own)
        await self._election.act()
        if not self.health.is_full:
            await self.clocks.tell(self.own.server)

    async def _follow_prefix(self, prefix: PrefixFinder) -> None:
        """Switch to another key prefix in etcd, if the triad's other servers turn out to use it."""
        await prefix.note(self.roster)
        found = await prefix.find(self.own, self._replica.lineage.meta.cluster)
        # `leave` requires that this server does not serve. It has no term here, because the prefix
        # changes only until a server has met a peer, and a term needs one.
        if found != self.etcd.prefix:
            await self.session.leave()
            await self._roster_watch.stop()
            await self._table_watch.stop()
            self.etcd.prefix = found

    async def _read(self) -> None:
        """Read from etcd which servers run and who is master; stop serving if no longer master."""
        # The replica's last write is taken before the read. Its watch may bring a newer one while
        # the answer is on its way, and etcd would then seem to have lost that write.
        known = self._replica.lineage.last_write
        asked_at = clock.elapsed_s()
        roster = await self.session.read(self.own)
        self.health.note_answer(clock.elapsed_s() - asked_at)
        self.clocks.note(asked_at)
        # If etcd lacks that write, it has lost grants. `brings` tells the other servers so, and
        # nobody serves until a local copy has been written back to etcd.
        brings = [] if roster.lineage.contains(known) else [known.term, known.writes]
        is_ready = self._replica.stored is not None and not brings
        # Before the first election, all servers must hear of an absent one that has granted seats.
        awaits = [] if roster.lineage.last_write.token else sorted(self.absent_servers.with_table)
        own = replace(
            roster.own, is_ready=is_ready, has_vote=self.vote.counts, brings=brings, awaits=awaits
        )
        self._lag.note(self._replica.lineage, roster.lineage.last_write, self.etcd.timeout_s)
        self._election.update_term(replace(roster, own=own))
        self._publish()
        self.on_read()

    # --- background loops -------------------------------------------------------------------------

    async def _note_quorum(self) -> None:
        """Ask the other two servers for their status anew, if this server has regained a quorum.

        While the triad had no quorum, one of them may have begun to grant the same seats as a
        single server. So this server does not run for master until they have been asked. A loss of
        the quorum for under 2 s is ignored.
        """
        if self.roster.peers:
            if clock.elapsed_s() > self._quorum_until + QUORUM_GAP_S:
                await self._absence_loop.stop()
                self.absent_servers.has_asked = False
            self._quorum_until = self._election.valid_until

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
        if write_id == self.roster.lineage.last_write or write_id != self._stuck_at:
            self._stuck_at, self._stuck_since = write_id, now
        if has_moved or now > self._stuck_since + self.etcd.timeout_s:
            self._stuck_at, self._stuck_since = write_id, now
            await self._roster_watch.stop()
            if self._replica.stored:
                await self._table_watch.stop()
        self._roster_watch.ensure_running()
        self._absence_loop.ensure_running()
        if self.vote.url:
            self._vote_loop.ensure_running()
        # The table of another triad is not followed: its copy would later be taken for this triad's
        # own.
        if self._election.is_standby and not self.roster.has_foreign_table:
            self._table_watch.ensure_running()

    async def _watch_roster(self) -> None:
        """Make the server poll etcd at once when a server comes or goes, or the master changes.

        A change of any other etcd key with the prefix ``live/`` has the same effect.
        """
        async with aclosing(self.etcd.watch(LIVE, self.session.revision)) as changes:
            async for _ in changes:
                self.wake()

    async def _check_health(self) -> None:
        await asyncio.sleep(self._poll_s)
        await self.health.check(may_clean=self.session.holds_key or not self.view().master)
        self._publish()

    async def _check_vote(self) -> None:
        await self.vote.check(self.session.etcd_cluster, does_etcd_work=not self.health.failure)
        if self.vote.counts != self.roster.own.has_vote:
            self._publish()
        if self.vote.counts:
            await asyncio.sleep(self._poll_s)

    async def _ask_absent_servers(self) -> None:
        asked = self.absent_servers
        cluster = self.roster.lineage.meta.cluster or self._replica.lineage.meta.cluster
        if asked.has_asked:
            await asked.ask([*self.roster.absent, *asked.lone.names], cluster)
        else:
            # After a power failure, etcd still lists a server that has come back to serve alone.
            await asked.ask([each for each in self.own.servers if each != self.own.server], cluster)
            self.wake()
        await asyncio.sleep(ASK_LONE_S if asked.lone.names else ASK_ABSENT_S)

    def _note_progress(self) -> None:
        """Decide, after the replica has been updated, whether to poll etcd at once.

        The poll is brought forward in two cases. If no other server is master, this server may now
        have the current seat table that it needs to be elected. If this server has just loaded the
        seat table, the poll tells the other servers that it is ready.
        """
        if self.roster.master in {"", self.own.server} or not self.roster.own.is_ready:
            self.wake()

    # --- what it reports --------------------------------------------------------------------------

    def _publish(self) -> None:
        self._view = self._new_view()
        self.on_change()

    def _new_view(self) -> View:
        roster = self.roster
        own_lineage = self._replica.lineage
        # While etcd is empty or lacks writes, clients hear the cluster id and term of the copy.
        lineage = (
            own_lineage
            if roster.own.brings or not roster.lineage.last_write.token
            else roster.lineage
        )
        is_current = clock.elapsed_s() < self._election.valid_until
        present = {roster.role_of(each.server) for each in roster.peers if is_current}
        master = roster.role_of(roster.master) if present and not roster.repairer else None
        cluster, term = lineage.meta.cluster, lineage.last_write.term
        # A lone server that began with an empty state folder has another cluster id. Clients go by
        # the id that two servers name, so they would refuse the only server that grants seats.
        asked = self.absent_servers
        if cluster and asked.lone.names and not roster.master and asked.lone_table[0] != cluster:
            cluster, term = asked.lone_table
        return View(
            cluster=cluster or self._no_cluster,
            term=term,
            master=None if master is Role.TERTIARY else master,
            quorum=bool(present),
            cause=self.health.cause or waiting_cause(roster, self.names, self.absent_servers),
            hears=tuple(role for role in Role if role in present),
            failover_s=max(self.lease_s, self.session.lease_s) + new_leader_s(self.lease_s),
            heartbeat_interval_s=(self.lease_s + 1) / 4,
            alerts=self._alerts(lineage),
            advice=tuple(self.health.advice()),
            has_other_keys=roster.has_other_keys,
            gives_way_to=tuple(self.absent_servers.lone.names.values()),
            lone_term=asked.lone_term,
            is_ready=self._is_standby,
        )

    @property
    def _is_standby(self) -> bool:
        """Whether the status may show this server as ``standby``, and not as ``starting``.

        One master and two standbys tell the administrator that any one machine may be stopped. So
        the etcd members on this machine and on the master's machine must both work. A primary or
        secondary must also be able to take over as master.
        """
        if not self.vote.counts or self.roster.master_lacks_vote:
            return False
        return self.roster.role is Role.TERTIARY or self._could_take_over

    @property
    def _could_take_over(self) -> bool:
        """Whether this server could be elected if the master stopped now.

        An election must be written to etcd, so the result is False while etcd is out of space.
        """
        roster = self.roster
        has_table = roster.own.is_ready and not self._lag.is_late
        return has_table and not roster.depends_on_master and not self.health.is_full

    def _readiness_warnings(self) -> Iterator[str]:
        """Yield a warning for each reason why the triad could not do without its master now.

        Only this server's own faults are covered: its etcd member does not work, its replica lags
        behind etcd, or its license does not fit the other standby's license.
        """
        if self.health.failure:
            return
        if self.vote.is_overdue:
            yield NO_VOTE
        roster = self.roster
        if roster.role is not Role.TERTIARY and roster.peers and not roster.has_foreign_table:
            if self._lag.is_late and roster.own.is_ready:
                yield BEHIND
            if roster.depends_on_master:
                yield NO_PARTNER

    def _alerts(self, lineage: Lineage) -> tuple[Alert, ...]:
        roster = self.roster
        wall_s = clock.wall_s()
        etcd = [*self.health.warnings(), *repair_alerts(roster, lineage.meta, wall_s)]
        triad = list(roster.differences())
        triad += growth_alerts(roster, self.names, self.absent_servers, wall_s)
        triad += self._readiness_warnings()
        triad += self._snapshot_reset.warnings()
        if self.session.has_twin:
            triad.append("Another process runs with the same SERVER line. Stop one of them.")
        texts = {"etcd": etcd, "triad": triad, "store": filter(None, [self._copy.problem])}
        return tuple(Alert(kind=kind, text=text) for kind in texts for text in texts[kind])
