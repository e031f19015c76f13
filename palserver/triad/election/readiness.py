"""Decide whether a server that follows the master may show the state ``standby``.

Administrators take one master and two standbys in the status as a sign that they may stop a
machine. So a server must show ``standby`` only if the triad would survive the loss of any one
machine. Having the current seat table is not enough for that, as this case shows:

1. A new machine starts. Its server joins at once, but its etcd member needs some seconds.
2. The administrator sees two standbys, and stops the master with its member.
3. One member is left, so etcd has no quorum. Two servers run, and nobody serves.

So a server shows ``starting`` until it is ready. Meanwhile it still tells clients which server is
master, and parks their requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from palclient.text.lexical import normalize_host
from palserver import clock
from palserver.model.addresses import is_loopback
from palserver.model.timing import NEVER
from palserver.triad.etcd.client import EtcdClient, EtcdError, get_cluster_id
from palserver.triad.replication.lineage import LAST_WRITE_KEY, SeatTableLineage, WriteId

WARNING_DELAY_S = 3.0
"""How long this machine's etcd member may be missing from etcd's quorum before the server warns.

That is longer than a normal election of etcd's leader, during which no etcd member answers.
"""

MEMBER_NOT_VOTING_WARNING = (
    "The etcd member of this server does not vote, so the triad depends on both other machines."
    " Stop neither until this warning has ended."
)
REPLICA_LAG_WARNING = (
    "This server lacks the latest seats, and could not take over now. Check its load, and its"
    " network to etcd."
)
LICENSE_MISMATCH_WARNING = (
    "Without the master, this server would have no quorum: its license and that of the third server"
    " have different SERVER lines. Give all three the same license, and run palserver reread."
)


def find_local_member_url(urls: Sequence[str], host: str, other_hosts: Sequence[str]) -> str:
    """Return which of the etcd members at ``urls`` runs on this machine, judged by host names.

    This is for an etcd that the administrator runs. ``host`` is the host on this server's SERVER
    line, and ``other_hosts`` are the hosts on the other two lines. The result is the one URL that
    matches ``host`` and none of ``other_hosts``. It is empty if no URL or several URLs do.
    """

    def is_on(url: str, server_host: str) -> bool:
        one = normalize_host(urlsplit(url).hostname or "")
        other = normalize_host(server_host)
        # ``lic1`` also matches ``lic1.example.com``.
        is_short_form = one == other.partition(".")[0] or other == one.partition(".")[0]
        is_local = server_host == host and _is_local(one) and not _is_local(other)
        return one == other or is_short_form or is_local

    found = [
        url for url in urls if is_on(url, host) and not any(is_on(url, e) for e in other_hosts)
    ]
    return found[0] if len(found) == 1 else ""


def _is_local(host: str) -> bool:
    return host == "localhost" or is_loopback(host)


class LocalEtcdMemberMonitor:
    """Checks whether the etcd member on this machine works, and so counts towards etcd's quorum.

    While it does not, etcd needs both other machines, and neither of them may be stopped.

    Attributes:
        url: The URL of this machine's etcd member; empty if etcd runs only on other machines.
        counts: Whether the etcd member worked at the last `check`. When this machine has no etcd
            member, there is nothing to check, and the value is always True.
    """

    def __init__(self, etcd: EtcdClient, url: str) -> None:
        self._etcd = etcd
        self._failing_since = NEVER
        self.url = url
        self.is_voting = not url

    async def check(self, etcd_cluster_id: str, *, is_etcd_available: bool) -> None:
        """Test whether this machine's etcd member counts for etcd's quorum, and set ``counts``.

        The test is a read from that member alone. A member answers it only if it has caught up with
        etcd's leader and has the right to vote.

        Args:
            cluster: The id of the etcd cluster that the triad uses. An answer with another id
                counts as a failure.
            does_etcd_work: False when etcd as a whole is down. A failure is then not this member's
                fault, and leads to no warning about it.
        """
        etcd = self._etcd
        self._failing_since = min(self._failing_since, clock.elapsed_s())
        answer = await etcd.call_member(
            self.url, "kv/range", etcd.key_range(LAST_WRITE_KEY), etcd.timeout_s
        )
        self.is_voting = (
            not isinstance(answer, EtcdError) and get_cluster_id(answer) == etcd_cluster_id
        )
        # While no member works, this one is not to blame.
        if self.is_voting or not is_etcd_available:
            self._failing_since = NEVER

    @property
    def should_warn(self) -> bool:
        """Whether this machine's etcd member has not worked for over 3 s, so a warning is due."""
        return not self.is_voting and clock.elapsed_s() > self._failing_since + WARNING_DELAY_S


class ReplicationLagMonitor:
    """Notices that a server's replica of the seat table stays behind the table in etcd.

    At a busy site a replica is always a few writes behind. So ``is_late`` becomes true only if the
    replica still lacks a write that etcd had some seconds ago.
    """

    def __init__(self) -> None:
        self._target_write = WriteId()
        self._target_seen_at = NEVER
        self.is_lagging = False

    def update(self, replica: SeatTableLineage, latest: WriteId, max_lag_s: float) -> None:
        """Set ``is_late`` if the replica lacks a write that etcd had over ``limit_s`` seconds ago.

        ``replica`` says which writes the replica has, and ``latest`` is etcd's last write now.
        """
        now = clock.elapsed_s()
        # A write that a restored etcd has lost will never come, so a new term begins a new wait.
        if replica.contains(self._target_write) or latest.token != self._target_write.token:
            self._target_write = latest
            self._target_seen_at = now
        self.is_lagging = now > self._target_seen_at + max_lag_s
