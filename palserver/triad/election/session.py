"""A server's etcd lease, and the etcd keys that are attached to it.

Each server attaches an etcd key that tells the other servers that it is running. The master also
attaches the master key. etcd deletes both when the etcd lease ends.

A master may go on serving for a moment after its master key is gone. This module also computes when
it has surely stopped, so that `Election` knows when another server may take over.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from palserver import clock
from palserver.model.timing import LONG_AGO, MASTER_LEASE_FRACTION, NEVER
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.etcd.client import (
    EtcdClient,
    Json,
    KeyValue,
    get_cluster_id,
    get_raft_term,
    get_revision,
)
from palserver.triad.replication.lineage import LAST_WRITE_KEY, META_KEY, SeatTableLineage
from palserver.triad.replication.replica import parse_lineage

LIVE_PREFIX = "live/"
"""The prefix of the etcd keys that each server polls, such as the master key.

When one of them changes, each server polls at once.
"""

SERVERS_PREFIX = LIVE_PREFIX + "servers/"
"""The prefix of the etcd keys in which the running servers describe themselves (`PublishedServerInfo`).

etcd deletes a server's key when that server's etcd lease ends.
"""

JOINED_PREFIX = LIVE_PREFIX + "joined/"
"""The prefix of the etcd keys that record for good which servers have ever run in this triad."""

MASTER_KEY = LIVE_PREFIX + "master"
"""The master key. It names the master, and vanishes when the master's etcd lease ends."""

RELEASED_KEY = LIVE_PREFIX + "released"
"""The etcd key into which a master writes its election token when it has stopped serving."""

LATE_RENEWAL_KEY = LIVE_PREFIX + "revived"
"""The etcd key that a master writes when it has renewed its etcd lease in the last second.

It tells the standbys, which may have seen the etcd lease about to end, that it goes on after all.
"""


class MasterLeaseExpiry(NamedTuple):
    """A standby's note that the master's etcd lease had less than a second left.

    If the master key vanishes after that, the master cannot serve beyond that second. So the
    standby may take over when the second is over. Without this note, it would have to wait for the
    full length of an etcd lease.

    Attributes:
        token: The election token of that master.
        late_renewal: The revision of the etcd key `LATE_RENEWAL_KEY` when the note was made. A master
            that still renews its etcd lease in the last second writes that key. So if the key's
            revision has changed since, the note no longer holds.
        asked_at: When the standby asked etcd for the time left.
        ends_by: The time by which the master's etcd lease has ended, unless it was renewed.
    """

    token: str = ""
    late_renewal_revision: int = 0
    queried_at: float = LONG_AGO
    expires_by: float = NEVER


class EtcdLeaseRenewal(NamedTuple):
    """A renewal of this server's etcd lease, which etcd has answered.

    etcd's members elect a leader, which answers renewals. A leader that has been replaced without
    knowing it still answers, but its answer extends nothing. So the server relies on a renewal only
    after a later read has shown that etcd had no newer leader.

    Attributes:
        sent_at: When the request was sent.
        raft_term: The Raft term in the answer: a number that rises with each new leader of etcd.
    """

    sent_at: float = LONG_AGO
    raft_term: int = 0


class EtcdSession:
    """One server's etcd lease, and what the server has last read from etcd about the other servers.

    All coroutines raise EtcdError. Times are readings of `clock.elapsed_s`.

    Attributes:
        lease: The id of the etcd lease; 0 if the server has none.
        lease_s: The length of the etcd lease. etcd may have granted more than was asked for.
        entries: The etcd keys and values from the last `read`, which was at the revision
            ``revision``.
        etcd_cluster: The id of the etcd cluster that has answered that read.
        renewed_at: When the server sent the last renewal of its etcd lease that is known to have
            taken effect.
        token: The election token of this server's last attempt to become master, won or not.
        has_twin: Whether another process runs with this server's SERVER line.
    """

    def __init__(self, etcd: EtcdClient) -> None:
        self._etcd = etcd
        self._is_registered = False
        self._master_expiry = MasterLeaseExpiry()
        self._raft_term = 0
        self._last_renewal = EtcdLeaseRenewal()
        # Since when each read has found no master key, and the token `_read_token` in the table.
        self._no_master_since = NEVER
        self._last_read_token = ""
        self.lease_id = 0
        self.lease_ttl_s = 0
        self.revision = 0
        self.etcd_cluster_id = ""
        self.renewed_at = LONG_AGO
        self.entries: Mapping[str, KeyValue] = {}
        self.election_token = ""
        self.has_duplicate_server = False

    @property
    def valid_until(self) -> float:
        """The time until which this server's etcd lease surely lasts.

        It is 95 % of the etcd lease's length after the last confirmed renewal was sent. For an etcd
        lease of 3 s and a renewal sent at 100.0, that is 102.85. The other 5 % allow for a clock
        that runs faster in etcd than on this server.
        """
        # The time counts from the sending, because etcd cannot have restarted its timer before
        # then, however long the request or the answer was on its way.
        return self.renewed_at + MASTER_LEASE_FRACTION * self.lease_ttl_s

    @property
    def holds_master_key(self) -> bool:
        """Whether this server had the master key when it last read etcd."""
        return MASTER_KEY in self.entries and self.entries[MASTER_KEY].lease == self.lease_id

    def fencing_condition(self) -> Json:
        """Return a condition for a write to etcd: that the master key is as it was last read.

        If the master key was absent, it must still be absent. Otherwise it must have been created
        at the same revision. So a delayed write from an earlier term fails, even if the same server
        has since become master again.
        """
        key = self.entries.get(MASTER_KEY)
        return self._etcd.compare_create_revision(MASTER_KEY, key.create_revision if key else 0)

    async def renew(self, lease_ttl_s: int, *, may_write: bool = True) -> None:
        """Keep this server's etcd lease alive, or take a new etcd lease if the old one has ended.

        ``lease_s`` is the length to ask for. The server relies on the renewal only after the next
        `read`, which shows whether the answer came from etcd's present leader.

        If this server is master and its etcd lease was about to end, the standbys may be preparing
        to take over. So it also writes the etcd key `LATE_RENEWAL_KEY`, which tells them not to.
        ``may_write=False`` skips that write, for when etcd is out of space.
        """
        sent_at = clock.elapsed_s()
        answer = (
            await self._etcd.call("lease/keepalive", {"ID": str(self.lease_id)})
            if self.lease_id
            else {}
        )
        if int(answer.get("TTL", 0)) <= 0:
            self.lease_id = 0
            self._is_registered = False
            answer = await self._etcd.call("lease/grant", {"TTL": lease_ttl_s})
        self.lease_id = int(answer["ID"])
        self.lease_ttl_s = int(answer["TTL"])
        # A late renewal must be made known before it counts:
        # 1. A standby sees the master's lease in its last second, and notes when that ends.
        # 2. The master renews just in time, and may now serve for a whole lease.
        # 3. The master key is revoked early, while the master is cut off from etcd.
        # 4. The standby takes over by its note, and two masters serve.
        # The write to `LATE_RENEWAL_KEY` voids the note of step 1. A renewal is late if, by any clock,
        # the lease may already have had less than a second left.
        is_late = clock.elapsed_s() > self.renewed_at + MASTER_LEASE_FRACTION * (
            self.lease_ttl_s - 1
        )
        if is_late and self.holds_master_key and may_write:
            await self._etcd.transact([self._etcd.put_op(LATE_RENEWAL_KEY, b"1")])
        self._last_renewal = EtcdLeaseRenewal(sent_at, get_raft_term(answer))

    async def read_cluster_state(self, local: PublishedServerInfo) -> ClusterState:
        """Read from etcd which servers run, who is master, and the last write to the seat table.

        ``own`` describes this server, and becomes part of the result. A quorum of etcd's members
        confirms the read, so the result is not outdated.
        """
        etcd = self._etcd
        answer = await etcd.read(*map(etcd.key_range, (LIVE_PREFIX, LAST_WRITE_KEY, META_KEY)))
        entries = etcd.parse_entries(answer)
        self.revision = get_revision(answer)
        self.etcd_cluster_id = get_cluster_id(answer)
        # etcd renews a lease in the memory of its leader, without a quorum. A leader that was
        # deposed and does not know it still confirms renewals, while the new leader lets the lease
        # end. This read does need a quorum. So a renewal counts only if it was answered in the raft
        # term that the read shows, or a later one.
        self._raft_term = get_raft_term(answer)
        if self._last_renewal.raft_term >= self._raft_term:
            self.renewed_at = self._last_renewal.sent_at
        present = [
            PublishedServerInfo.decode(e.value)
            for key, e in entries.items()
            if key.startswith(SERVERS_PREFIX)
        ]
        lineage = parse_lineage(entries)
        # Two reads can both find no master key, although a whole term has passed between them. The
        # master of that term may still serve, so a new token begins the wait anew.
        since = (
            self._no_master_since if lineage.last_write.token == self._last_read_token else NEVER
        )
        self._no_master_since = NEVER if MASTER_KEY in entries else min(since, clock.elapsed_s())
        self.entries = entries
        self._last_read_token = lineage.last_write.token
        return ClusterState(
            local=local,
            other_servers={each.server: each for each in present if each.server != local.server},
            master=entries[MASTER_KEY].value.decode() if MASTER_KEY in entries else "",
            ever_joined={
                key.removeprefix(JOINED_PREFIX) for key in entries if key.startswith(JOINED_PREFIX)
            },
            lineage=lineage,
        )

    async def register(self, local: PublishedServerInfo) -> None:
        """Write this server's description ``own`` to etcd, so that the others see that it runs.

        Nothing is written if etcd already has this description under this server's etcd lease.

        If another process has overwritten the description since this process wrote it, two
        processes are running with the same SERVER line. This one then sets ``has_twin`` and does
        not write, or the two would overwrite each other for ever.
        """
        key = SERVERS_PREFIX + local.server
        value = local.encode()
        found = self.entries.get(key)
        self.has_duplicate_server = (
            found is not None and found.lease != self.lease_id and self._is_registered
        )
        if not self.has_duplicate_server and (
            found is None or (found.value, found.lease) != (value, self.lease_id)
        ):
            etcd = self._etcd
            joined = etcd.put_op(JOINED_PREFIX + local.server, b"1")
            await etcd.transact([etcd.put_op(key, value, self.lease_id), joined])
            self._is_registered = True

    # --- the master key ---------------------------------------------------------------------------

    async def check_master_lease(self, token: str) -> None:
        """Ask etcd how much time the master's etcd lease has left, and remember if it is under 1 s.

        ``token`` is that master's election token. If the master has crashed, this server then knows
        when the etcd lease runs out, and may take over at that time. Otherwise it would have to
        wait for the full length of an etcd lease after the master key has vanished.
        """
        asked_at = clock.elapsed_s()
        seen = self._master_expiry
        answer = await self._etcd.call(
            "lease/timetolive", {"ID": str(self.entries[MASTER_KEY].lease)}
        )
        # A lease that is already gone may have been revoked early, and a deposed leader of etcd
        # does not know of the latest renewals. Neither answer shows that the lease runs out.
        if "grantedTTL" not in answer or get_raft_term(answer) < self._raft_term:
            return
        now = clock.elapsed_s()
        # etcd rounds the remaining time down, so a TTL of 0 means less than a second. If the last
        # look saw that too, its earlier deadline stays. That is safe only while too little time has
        # passed for the lease to be renewed and to reach its last second again.
        is_same_second = now < seen.queried_at + MASTER_LEASE_FRACTION * (
            int(answer["grantedTTL"]) - 1
        )
        if int(answer.get("TTL", 0)) > 0:
            self._master_expiry = MasterLeaseExpiry()
        elif not (is_same_second and seen.token == token):
            self._master_expiry = MasterLeaseExpiry(
                token, self._late_renewal_revision, asked_at, now + 1
            )

    @property
    def _late_renewal_revision(self) -> int:
        """The revision at which the etcd key `LATE_RENEWAL_KEY` was last written; 0 if it never was.

        A master writes that key when it renews an etcd lease that had under a second left. A new
        revision thus tells the standbys that the master's etcd lease does not run out after all.
        """
        return (
            self.entries[LATE_RENEWAL_KEY].mod_revision if LATE_RENEWAL_KEY in self.entries else 0
        )

    def is_takeover_safe(self, token: str) -> bool:
        """Whether the master key is gone, and the master with this election token has stopped."""
        return clock.elapsed_s() >= self.safe_takeover_at(token)

    def safe_takeover_at(self, token: str) -> float:
        """Return the time from which the master with this election token has surely stopped.

        The result is `NEVER` while the master key exists. It is not safe to take over as soon as
        the master key is gone:

        1. The master renews its etcd lease, and may serve until `valid_until`.
        2. The master key vanishes early: an administrator deletes it, or a leader of etcd that was
           stuck revokes all etcd leases.
        3. The master is cut off from etcd, does not learn of this, and goes on renewing seats.

        So the length of a whole etcd lease must pass from the first read that found no master key:
        with an etcd lease of 3 s and such a read at 100.0, the result is 103.0. The wait is shorter
        after a crash, when the etcd lease was seen to run out: if it had under a second left at
        99.5, the result is 100.5.
        """
        if MASTER_KEY in self.entries:
            return NEVER
        # There is nobody to wait for if there has never been a master, if it was this server, or if
        # it has said that it has stopped.
        if token in {"", self.election_token, self.released_token}:
            return LONG_AGO
        seen = self._master_expiry
        ends_by = (
            seen.expires_by
            if (seen.token, seen.late_renewal_revision) == (token, self._late_renewal_revision)
            else NEVER
        )
        return min(ends_by, self._no_master_since + self.lease_ttl_s)

    @property
    def released_token(self) -> str:
        """The election token of the last master that has reported its stop; empty if none has."""
        return self.entries[RELEASED_KEY].value.decode() if RELEASED_KEY in self.entries else ""

    async def acquire_master_key(
        self, server: str, expected: SeatTableLineage, lineage: SeatTableLineage
    ) -> bool:
        """Try to make this server the master of a new term, and return True if it has won.

        One etcd transaction writes the master key and the new term. It succeeds only if nobody has
        changed the master key or the seat table since this server last read them. So only one of
        two candidates wins, and a candidate loses if the table has a grant that it has not seen.

        Args:
            server: The id of this server, which goes into the master key.
            found: The seat table's last write and earlier terms, as this server last read them.
            lineage: What to store in their place: the new term, with its election token.
        """
        etcd = self._etcd
        reads = [etcd.get_op(LIVE_PREFIX), etcd.get_op(LAST_WRITE_KEY)]
        writes = [etcd.put_op(key, value) for key, value in lineage.to_rows().items()]
        self.election_token = lineage.last_write.token
        answer = await etcd.transact(
            [etcd.put_op(MASTER_KEY, server.encode(), self.lease_id), *writes, *reads],
            when=[
                self.fencing_condition(),
                etcd.compare_value(LAST_WRITE_KEY, expected.last_write.encode()),
            ],
            otherwise=reads,
        )
        self.entries = etcd.parse_entries(answer)
        self._no_master_since = NEVER
        # Not by etcd's "succeeded": a request that was sent twice fails the second time, although
        # this server has won.
        return (
            self.holds_master_key and parse_lineage(self.entries).last_write == lineage.last_write
        )

    async def release_master_key(self) -> None:
        """Delete the master key, and record in etcd that this server has stopped serving.

        The next master can then begin at once, so the caller must really have stopped serving. etcd
        executes the request only if the master key is unchanged since this server's last read. A
        delayed request therefore cannot delete the master key of a later master.
        """
        if self.holds_master_key or MASTER_KEY not in self.entries:
            etcd = self._etcd
            writes = [
                etcd.put_op(MASTER_KEY, None),
                etcd.put_op(RELEASED_KEY, self.election_token.encode()),
            ]
            await etcd.transact(writes, when=[self.fencing_condition()])

    async def revoke_lease(self) -> None:
        """End this server's etcd lease, so that etcd deletes the keys that are attached to it.

        The server must have stopped serving before, since another server may become master at once.
        """
        if self.holds_master_key:
            await self.release_master_key()
        lease, self.lease_id = self.lease_id, 0
        if lease:
            await self._etcd.call("lease/revoke", {"ID": str(lease)})
