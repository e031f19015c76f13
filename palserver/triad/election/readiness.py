"""Decide whether a server may report the ``standby`` state.

Administrators read one master and two standbys as permission to stop a machine, so ``standby`` must
mean that the triad can survive losing any one. An up-to-date replica is not enough:

1. A new machine starts. Its server joins immediately, but its etcd member takes a few seconds.
2. The administrator sees two standbys, and stops the master along with its etcd member.
3. With one member left, etcd has no quorum, and neither remaining server can serve.

A server therefore reports ``starting`` until it is ready. In that state, it still directs clients
to the master and accepts their long polls.

A server is ready when:

- Both its own etcd member and the master's are voting, which is checked about once a second.
- It can take over, unless it is the tertiary: its seat table is current, both standbys have the
  same SERVER lines, and etcd has space to record an election.
- It is not waiting for a previous server, has not just stepped aside, and does not give way.

A master keeps serving even if its own etcd member is not voting.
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
"""How long the local etcd member may be unavailable before the server warns.

This outlasts a normal etcd leader election, during which no member responds.
"""

MEMBER_NOT_VOTING_WARNING = (
    "This server's etcd member is not voting, so the triad depends on both other machines."
    " Do not stop either of them until this warning clears."
)
REPLICA_LAG_WARNING = (
    "This server's copy of the seat table is lagging, so it cannot take over as master. Check its"
    " load and its network connection to etcd."
)
LICENSE_MISMATCH_WARNING = (
    "This server would lose its quorum if the master stopped, because the two standbys have"
    " different SERVER lines. Install the same license on all three, and run `palserver reread`."
)


def find_local_member_url(urls: Sequence[str], host: str, other_hosts: Sequence[str]) -> str:
    """Guess from host names which member of an external etcd cluster runs on this machine.

    Returns the URL that matches this server's ``host`` and none of the peers' ``other_hosts``, or
    an empty string unless there is exactly one.
    """

    def matches(url: str, server_host: str) -> bool:
        return _url_points_to(url, server_host, is_this_machine=server_host == host)

    candidates = [
        url
        for url in urls
        if matches(url, host) and not any(matches(url, other) for other in other_hosts)
    ]
    return candidates[0] if len(candidates) == 1 else ""


def _url_points_to(url: str, host: str, *, is_this_machine: bool) -> bool:
    """Guess from the names alone whether ``url`` points to the machine ``host``."""
    url_name = normalize_host(urlsplit(url).hostname or "")
    host_name = normalize_host(host)
    # ``lic1`` also matches ``lic1.example.com``.
    is_short_form = (
        url_name == host_name.partition(".")[0] or host_name == url_name.partition(".")[0]
    )
    # A loopback URL always refers to this machine, whatever its host name is.
    is_via_loopback = is_this_machine and _is_localhost(url_name) and not _is_localhost(host_name)
    return url_name == host_name or is_short_form or is_via_loopback


def _is_localhost(host: str) -> bool:
    return host == "localhost" or is_loopback(host)


class LocalEtcdMemberMonitor:
    """Checks whether the local etcd member is contributing to etcd's quorum.

    If it is not, neither of the other machines can be stopped safely.

    Attributes:
        url: The local member's URL, or empty if etcd runs only on other machines.
        is_voting: The result of the last `check`. Always True if there is no local member.
    """

    def __init__(self, etcd: EtcdClient, url: str) -> None:
        self._etcd = etcd
        self._failing_since = NEVER
        self.url = url
        self.is_voting = not url

    async def check(self, etcd_cluster_id: str, *, is_etcd_available: bool) -> None:
        """Update ``is_voting`` by sending a linearizable read to the local etcd member.

        The read succeeds only on a voting member that has caught up with the leader. A response
        from a cluster other than ``etcd_cluster_id`` is treated as a failure.
        """
        etcd = self._etcd
        self._failing_since = min(self._failing_since, clock.elapsed_s())
        response = await etcd.call_member(
            self.url, "kv/range", etcd.key_range(LAST_WRITE_KEY), etcd.timeout_s
        )
        self.is_voting = (
            not isinstance(response, EtcdError) and get_cluster_id(response) == etcd_cluster_id
        )
        # Do not warn about this member while the whole etcd cluster is down.
        if self.is_voting or not is_etcd_available:
            self._failing_since = NEVER

    @property
    def should_warn(self) -> bool:
        """Whether the local etcd member has been failing long enough to warrant a warning."""
        return not self.is_voting and clock.elapsed_s() > self._failing_since + WARNING_DELAY_S


class ReplicationLagMonitor:
    """Detects a replica that is persistently behind the seat table in etcd.

    Under load, a replica is always a few writes behind, so lag is measured in time.
    """

    def __init__(self) -> None:
        self._target_write = WriteId()
        self._target_seen_at = NEVER
        self.is_lagging = False

    def update(self, replica: SeatTableLineage, latest: WriteId, max_lag_s: float) -> None:
        """Set ``is_lagging`` if the replica is more than ``max_lag_s`` seconds behind etcd.

        Lag is measured by picking etcd's ``latest`` write as a target, and timing how long the
        replica takes to receive it.
        """
        now = clock.elapsed_s()
        # Also start over in a new term, because an etcd restore may have lost the target write.
        if replica.contains(self._target_write) or latest.token != self._target_write.token:
            self._target_write = latest
            self._target_seen_at = now
        self.is_lagging = now > self._target_seen_at + max_lag_s
