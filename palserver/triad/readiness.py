"""Decide whether a server that follows the master may show the state ``standby``.

Administrators stop a machine when the status shows one master and two standbys. So that word must
mean that the triad can do without the master. A server can follow the master long before that,
because it also reaches etcd through the members on the other two machines:

1. A new machine starts. Its server joins at once, but its etcd member needs some seconds.
2. The administrator sees two standbys, and stops the master with its member.
3. One member is left, so etcd has no quorum. Two servers run, and nobody serves.

A server that is not ready shows ``starting``. It still names the master and parks requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from palclient.text.lexical import comparable_host
from palserver import clock
from palserver.model.addresses import is_loopback
from palserver.model.timing import NEVER
from palserver.triad.etcd import Etcd, EtcdError, cluster_of
from palserver.triad.lineage import LAST_WRITE, Lineage, WriteId

PATIENCE_S = 3.0
"""How long this machine's etcd member may fail to vote before the server warns.

That is longer than a normal election of etcd's leader, during which no member answers.
"""

NO_VOTE = (
    "The etcd member of this server does not vote, so the triad depends on both other machines."
    " Stop neither until this warning has ended."
)
BEHIND = (
    "This server lacks the latest seats, and could not take over now. Check its load, and its"
    " network to etcd."
)
NO_PARTNER = (
    "Without the master, this server would have no quorum: its license and that of the third server"
    " have different SERVER lines. Give all three the same license, and run palserver reread."
)


def find_own_url(urls: Sequence[str], host: str, other_hosts: Sequence[str]) -> str:
    """Return the URL, among the ``urls`` of a site's own etcd, of the member on this machine.

    ``host`` and ``other_hosts`` are from the SERVER lines. The result is empty if etcd runs on
    other machines, or if the names do not tell which member belongs to this server.
    """

    def is_on(url: str, server_host: str) -> bool:
        one = comparable_host(urlsplit(url).hostname or "")
        other = comparable_host(server_host)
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


class OwnVote:
    """Finds out whether the etcd member on this machine, at ``url``, counts for etcd's quorum.

    Attributes:
        counts: The result of the last `check`. Always true if ``url`` is empty, since etcd then
            loses nothing with this machine.
    """

    def __init__(self, etcd: Etcd, url: str) -> None:
        self._etcd = etcd
        self._missed_since = NEVER
        self.url = url
        self.counts = not url

    async def check(self, cluster: str, *, does_etcd_work: bool) -> None:
        """Test whether this machine's etcd member votes, by reading a key from that member alone.

        A member answers such a read only if it has a leader, has caught up with that leader, and is
        a full member. It must also be in the etcd ``cluster`` that the triad uses. While
        ``does_etcd_work`` is false, a failure does not lead to a warning about this member.
        """
        etcd = self._etcd
        self._missed_since = min(self._missed_since, clock.elapsed_s())
        answer = await etcd.ask(self.url, "kv/range", etcd.keys(LAST_WRITE), etcd.timeout_s)
        self.counts = not isinstance(answer, EtcdError) and cluster_of(answer) == cluster
        # While no member works, this one is not to blame.
        if self.counts or not does_etcd_work:
            self._missed_since = NEVER

    @property
    def is_overdue(self) -> bool:
        """Whether this machine's etcd member has failed to vote for long enough to warn of it."""
        return not self.counts and clock.elapsed_s() > self._missed_since + PATIENCE_S


class Lag:
    """Notices that a server's replica of the seat table stays behind the table in etcd.

    At a busy site a replica is always a few writes behind. So ``is_late`` becomes true only if the
    replica still lacks a write that etcd had some seconds ago.
    """

    def __init__(self) -> None:
        self._awaited = WriteId()
        self._awaited_since = NEVER
        self.is_late = False

    def note(self, replica: Lineage, latest: WriteId, limit_s: float) -> None:
        """Set ``is_late`` if the replica lacks a write that etcd had over ``limit_s`` seconds ago.

        ``replica`` says which writes the replica has, and ``latest`` is etcd's last write now.
        """
        now = clock.elapsed_s()
        # A write that a restored etcd has lost will never come, so a new term begins a new wait.
        if replica.contains(self._awaited) or latest.token != self._awaited.token:
            self._awaited = latest
            self._awaited_since = now
        self.is_late = now > self._awaited_since + limit_s
