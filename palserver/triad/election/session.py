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
from palserver.model.timing import LEASE_SHARE, LONG_AGO, NEVER
from palserver.triad.election.roster import Presence, Roster
from palserver.triad.etcd.client import Entry, Etcd, Json, cluster_of, raft_term_of, revision_of
from palserver.triad.replication.lineage import LAST_WRITE, META, Lineage
from palserver.triad.replication.replica import lineage_of

LIVE = "live/"
"""The prefix of the etcd keys that each server polls, such as the master key.

When one of them changes, each server polls at once.
"""

SERVERS = LIVE + "servers/"
"""The prefix of the etcd keys in which the running servers describe themselves (`Presence`).

etcd deletes a server's key when that server's etcd lease ends.
"""

JOINED = LIVE + "joined/"
"""The prefix of the etcd keys that record for good which servers have ever run in this triad."""

MASTER = LIVE + "master"
"""The master key. It names the master, and vanishes when the master's etcd lease ends."""

RELEASED = LIVE + "released"
"""The etcd key into which a master writes its election token when it has stopped serving."""

LATE_RENEWAL = LIVE + "revived"
"""The etcd key that a master writes when it has renewed its etcd lease in the last second.

It tells the standbys, which may have seen the etcd lease about to end, that it goes on after all.
"""


class LastSecond(NamedTuple):
    """A standby's note that the master's etcd lease had less than a second left.

    If the master key vanishes after that, the master cannot serve beyond that second. So the
    standby may take over when the second is over. Without this note, it would have to wait for the
    full length of an etcd lease.

    Attributes:
        token: The election token of that master.
        late_renewal: The revision of the etcd key `LATE_RENEWAL` when the note was made. A master
            that still renews its etcd lease in the last second writes that key. So if the key's
            revision has changed since, the note no longer holds.
        asked_at: When the standby asked etcd for the time left.
        ends_by: The time by which the master's etcd lease has ended, unless it was renewed.
    """

    token: str = ""
    late_renewal: int = 0
    asked_at: float = LONG_AGO
    ends_by: float = NEVER


class Renewal(NamedTuple):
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

    def __init__(self, etcd: Etcd) -> None:
        self._etcd = etcd
        self._is_announced = False
        self._last_second = LastSecond()
        self._raft_term = 0
        self._renewal = Renewal()
        # Since when each read has found no master key, and the token `_read_token` in the table.
        self._vacant_since = NEVER
        self._read_token = ""
        self.lease = 0
        self.lease_s = 0
        self.revision = 0
        self.etcd_cluster = ""
        self.renewed_at = LONG_AGO
        self.entries: Mapping[str, Entry] = {}
        self.token = ""
        self.has_twin = False

    @property
    def valid_until(self) -> float:
        """The time until which this server's etcd lease surely lasts.

        It is 95 % of the etcd lease's length after the last confirmed renewal was sent. For an etcd
        lease of 3 s and a renewal sent at 100.0, that is 102.85. The other 5 % allow for a clock
        that runs faster in etcd than on this server.
        """
        # The time counts from the sending, because etcd cannot have restarted its timer before
        # then, however long the request or the answer was on its way.
        return self.renewed_at + LEASE_SHARE * self.lease_s

    @property
    def holds_key(self) -> bool:
        """Whether this server had the master key when it last read etcd."""
        return MASTER in self.entries and self.entries[MASTER].lease == self.lease

    def fence(self) -> Json:
        """Return a condition for a write to etcd: that the master key is as it was last read.

        If the master key was absent, it must still be absent. Otherwise it must have been created
        at the same revision. So a delayed write from an earlier term fails, even if the same server
        has since become master again.
        """
        key = self.entries.get(MASTER)
        return self._etcd.created_at(MASTER, key.created if key else 0)

    async def renew(self, lease_s: int, *, may_write: bool = True) -> None:
        """Keep this server's etcd lease alive, or take a new etcd lease if the old one has ended.

        ``lease_s`` is the length to ask for. The server relies on the renewal only after the next
        `read`, which shows whether the answer came from etcd's present leader.

        If this server is master and its etcd lease was about to end, the standbys may be preparing
        to take over. So it also writes the etcd key `LATE_RENEWAL`, which tells them not to.
        ``may_write=False`` skips that write, for when etcd is out of space.
        """
        sent_at = clock.elapsed_s()
        answer = (
            await self._etcd.call("lease/keepalive", {"ID": str(self.lease)}) if self.lease else {}
        )
        if int(answer.get("TTL", 0)) <= 0:
            self.lease = 0
            self._is_announced = False
            answer = await self._etcd.call("lease/grant", {"TTL": lease_s})
        self.lease = int(answer["ID"])
        self.lease_s = int(answer["TTL"])
        # A late renewal must be made known before it counts:
        # 1. A standby sees the master's lease in its last second, and notes when that ends.
        # 2. The master renews just in time, and may now serve for a whole lease.
        # 3. The master key is revoked early, while the master is cut off from etcd.
        # 4. The standby takes over by its note, and two masters serve.
        # The write to `LATE_RENEWAL` voids the note of step 1. A renewal is late if, by any clock,
        # the lease may already have had less than a second left.
        is_late = clock.elapsed_s() > self.renewed_at + LEASE_SHARE * (self.lease_s - 1)
        if is_late and self.holds_key and may_write:
            await self._etcd.transact([self._etcd.put(LATE_RENEWAL, b"1")])
        self._renewal = Renewal(sent_at, raft_term_of(answer))

    async def read(self, own: Presence) -> Roster:
        """Read from etcd which servers run, who is master, and the last write to the seat table.

        ``own`` describes this server, and becomes part of the result. A quorum of etcd's members
        confirms the read, so the result is not outdated.
        """
        etcd = self._etcd
        answer = await etcd.read(*map(etcd.keys, (LIVE, LAST_WRITE, META)))
        entries = etcd.entries(answer)
        self.revision = revision_of(answer)
        self.etcd_cluster = cluster_of(answer)
        # etcd renews a lease in the memory of its leader, without a quorum. A leader that was
        # deposed and does not know it still confirms renewals, while the new leader lets the lease
        # end. This read does need a quorum. So a renewal counts only if it was answered in the raft
        # term that the read shows, or a later one.
        self._raft_term = raft_term_of(answer)
        if self._renewal.raft_term >= self._raft_term:
            self.renewed_at = self._renewal.sent_at
        present = [
            Presence.decode(e.value) for key, e in entries.items() if key.startswith(SERVERS)
        ]
        lineage = lineage_of(entries)
        # Two reads can both find no master key, although a whole term has passed between them. The
        # master of that term may still serve, so a new token begins the wait anew.
        since = self._vacant_since if lineage.last_write.token == self._read_token else NEVER
        self._vacant_since = NEVER if MASTER in entries else min(since, clock.elapsed_s())
        self.entries = entries
        self._read_token = lineage.last_write.token
        return Roster(
            own=own,
            others={each.server: each for each in present if each.server != own.server},
            master=entries[MASTER].value.decode() if MASTER in entries else "",
            joined={key.removeprefix(JOINED) for key in entries if key.startswith(JOINED)},
            lineage=lineage,
        )

    async def announce(self, own: Presence) -> None:
        """Write this server's description ``own`` to etcd, so that the others see that it runs.

        Nothing is written if etcd already has this description under this server's etcd lease.

        If another process has overwritten the description since this process wrote it, two
        processes are running with the same SERVER line. This one then sets ``has_twin`` and does
        not write, or the two would overwrite each other for ever.
        """
        key = SERVERS + own.server
        value = own.encode()
        found = self.entries.get(key)
        self.has_twin = found is not None and found.lease != self.lease and self._is_announced
        if not self.has_twin and (
            found is None or (found.value, found.lease) != (value, self.lease)
        ):
            etcd = self._etcd
            joined = etcd.put(JOINED + own.server, b"1")
            await etcd.transact([etcd.put(key, value, self.lease), joined])
            self._is_announced = True

    # --- the master key ---------------------------------------------------------------------------

    async def observe_master(self, token: str) -> None:
        """Ask etcd how much time the master's etcd lease has left, and remember if it is under 1 s.

        ``token`` is that master's election token. If the master has crashed, this server then knows
        when the etcd lease runs out, and may take over at that time. Otherwise it would have to
        wait for the full length of an etcd lease after the master key has vanished.
        """
        asked_at = clock.elapsed_s()
        seen = self._last_second
        answer = await self._etcd.call("lease/timetolive", {"ID": str(self.entries[MASTER].lease)})
        # A lease that is already gone may have been revoked early, and a deposed leader of etcd
        # does not know of the latest renewals. Neither answer shows that the lease runs out.
        if "grantedTTL" not in answer or raft_term_of(answer) < self._raft_term:
            return
        now = clock.elapsed_s()
        # etcd rounds the remaining time down, so a TTL of 0 means less than a second. If the last
        # look saw that too, its earlier deadline stays. That is safe only while too little time has
        # passed for the lease to be renewed and to reach its last second again.
        is_same_second = now < seen.asked_at + LEASE_SHARE * (int(answer["grantedTTL"]) - 1)
        if int(answer.get("TTL", 0)) > 0:
            self._last_second = LastSecond()
        elif not (is_same_second and seen.token == token):
            self._last_second = LastSecond(token, self._late_renewal, asked_at, now + 1)

    @property
    def _late_renewal(self) -> int:
        """The revision at which the etcd key `LATE_RENEWAL` was last written; 0 if it never was.

        A master writes that key when it renews an etcd lease that had under a second left. A new
        revision thus tells the standbys that the master's etcd lease does not run out after all.
        """
        return self.entries[LATE_RENEWAL].changed if LATE_RENEWAL in self.entries else 0

    def is_vacant(self, token: str) -> bool:
        """Whether the master key is gone, and the master with this election token has stopped."""
        return clock.elapsed_s() >= self.vacant_at(token)

    def vacant_at(self, token: str) -> float:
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
        if MASTER in self.entries:
            return NEVER
        # There is nobody to wait for if there has never been a master, if it was this server, or if
        # it has said that it has stopped.
        if token in {"", self.token, self.released}:
            return LONG_AGO
        seen = self._last_second
        ends_by = (
            seen.ends_by
            if (seen.token, seen.late_renewal) == (token, self._late_renewal)
            else NEVER
        )
        return min(ends_by, self._vacant_since + self.lease_s)

    @property
    def released(self) -> str:
        """The election token of the last master that has reported its stop; empty if none has."""
        return self.entries[RELEASED].value.decode() if RELEASED in self.entries else ""

    async def elect(self, server: str, found: Lineage, lineage: Lineage) -> bool:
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
        reads = [etcd.get(LIVE), etcd.get(LAST_WRITE)]
        writes = [etcd.put(key, value) for key, value in lineage.rows().items()]
        self.token = lineage.last_write.token
        answer = await etcd.transact(
            [etcd.put(MASTER, server.encode(), self.lease), *writes, *reads],
            when=[self.fence(), etcd.equals(LAST_WRITE, found.last_write.encode())],
            otherwise=reads,
        )
        self.entries = etcd.entries(answer)
        self._vacant_since = NEVER
        # Not by etcd's "succeeded": a request that was sent twice fails the second time, although
        # this server has won.
        return self.holds_key and lineage_of(self.entries).last_write == lineage.last_write

    async def release(self) -> None:
        """Delete the master key, and record in etcd that this server has stopped serving.

        The next master can then begin at once, so the caller must really have stopped serving. etcd
        executes the request only if the master key is unchanged since this server's last read. A
        delayed request therefore cannot delete the master key of a later master.
        """
        if self.holds_key or MASTER not in self.entries:
            etcd = self._etcd
            writes = [etcd.put(MASTER, None), etcd.put(RELEASED, self.token.encode())]
            await etcd.transact(writes, when=[self.fence()])

    async def leave(self) -> None:
        """End this server's etcd lease, so that etcd deletes the keys that are attached to it.

        The server must have stopped serving before, since another server may become master at once.
        """
        if self.holds_key:
            await self.release()
        lease, self.lease = self.lease, 0
        if lease:
            await self._etcd.call("lease/revoke", {"ID": str(lease)})
