"""Discover a triad's etcd key prefix when ``--etcd-prefix`` is not set.

A new triad derives its prefix from the first vendor in its license, such as ``/palserver/acme/``.
That vendor can change with a later license, and a server that switched prefixes would never find
its peers. Each server therefore saves the prefix in its state directory, and searches etcd for its
triad if none is saved.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from palserver import clock
from palserver.state_dir.json_file import read_json, write_json
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.election.session import SERVERS_PREFIX
from palserver.triad.etcd.client import PERMISSION_DENIED, EtcdClient, EtcdError
from palserver.triad.replication.lineage import LAST_WRITE_KEY, META_KEY
from palserver.triad.replication.replica import parse_lineage

ROOT_PREFIX = "/palserver/"
PREFIX_FILE = "prefix.json"
FORMAT_VERSION = 1
MAX_PREFIXES = 100
SEARCH_INTERVAL_S = 5.0
"""How often a server repeats the search until it has seen a peer."""

log = logging.getLogger("palserver")


class PrefixMatchScore(NamedTuple):
    """How well the data under an etcd key prefix matches this triad.

    The fields are in order of importance, so the greatest tuple is the best match.

    Attributes:
        peers: The number of peers running under the prefix, or -1 if access is denied.
        has_same_cluster_id: Whether ``has_table`` is true and the cluster ID matches the local
            copy.
        has_table: Whether there is a seat table that lists a server from the local license.
        term: That table's latest term, or 0 if ``has_table`` is false.
    """

    peers: int = 0
    has_same_cluster_id: bool = False
    has_table: bool = False
    term: int = 0


class EtcdPrefixResolver:
    """Discovers the triad's etcd key prefix, and persists it in ``prefix.json``.

    The coroutines raise EtcdError.

    Args:
        etcd: A client whose prefix is not set yet.
        state_dir: The directory that contains ``prefix.json``.
        vendors: The vendor names in the license. A new triad uses the first as its prefix.
        servers: The server IDs in the license.
    """

    def __init__(
        self, etcd: EtcdClient, state_dir: Path, vendors: Collection[str], servers: Collection[str]
    ) -> None:
        """Set the key prefix of the ``etcd`` client, if a previous run saved one for this triad."""
        self._etcd = etcd
        self._path = state_dir / PREFIX_FILE
        self._default_prefixes = [f"{ROOT_PREFIX}{vendor}/" for vendor in vendors]
        self._next_search_at = clock.elapsed_s() + SEARCH_INTERVAL_S
        self._has_seen_peer = False
        self._saved: object = None
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._saved = saved = read_json(self._path)
            is_valid = str(saved["prefix"]).startswith(ROOT_PREFIX)
            # Require a server in common, in case the state directory came from another triad.
            if is_valid and set(saved["servers"]) & set(servers):
                etcd.prefix = saved["prefix"]

    async def find(self, local: PublishedServerInfo, cluster_id: str) -> str:
        """Return the etcd key prefix, such as ``/palserver/acme/``, that holds this cluster's data.

        Several clusters can share one etcd, so each prefix is scored against this server's record
        (``local``) and ``cluster_id``. Peers that start later may choose a different prefix, so the
        search is repeated every few seconds until a peer is seen.
        """
        current = self._etcd.prefix
        if current is not None and (
            self._has_seen_peer or clock.elapsed_s() < self._next_search_at
        ):
            return current
        candidates = dict.fromkeys([*self._default_prefixes, *await self._list_prefixes()])
        best, score = await self._find_best_match(candidates, local, cluster_id)
        is_recognized = best in self._default_prefixes or score.has_same_cluster_id
        if current is None and not is_recognized:
            # The match may rest on a dead cluster's records that have not expired yet. Check again.
            await asyncio.sleep(SEARCH_INTERVAL_S)
            best, score = await self._find_best_match(candidates, local, cluster_id)
        self._next_search_at = clock.elapsed_s() + SEARCH_INTERVAL_S
        # Switch only to join both peers, or two servers could keep swapping prefixes.
        if current is not None and score.peers < 2:
            return current
        if best != self._default_prefixes[0]:
            log.info("This triad uses the etcd key prefix %s.", best)
        return best

    async def _find_best_match(
        self, prefixes: Collection[str], local: PublishedServerInfo, cluster_id: str
    ) -> tuple[str, PrefixMatchScore]:
        """Return the highest-scoring prefix and its score. The first one wins a tie."""
        scores = {
            prefix: await self._score_prefix(prefix, local, cluster_id) for prefix in prefixes
        }
        best = max(scores, key=scores.__getitem__)
        return best, scores[best]

    async def save_if_confirmed(self, cluster: ClusterState) -> None:
        """Save the etcd key prefix for the next startup, once a peer is seen to use it too."""
        if not cluster.peers or cluster.has_foreign_table:
            return
        self._has_seen_peer = True
        state = {
            "version": FORMAT_VERSION,
            "prefix": self._etcd.prefix,
            "servers": cluster.local.servers,
        }
        if state != self._saved:
            self._saved = state
            with suppress(OSError):  # The next startup falls back to searching etcd.
                await asyncio.to_thread(write_json, self._path, state)

    async def _list_prefixes(self) -> list[str]:
        """List the key prefixes of all triads in etcd, such as ``/palserver/acme/``."""
        # A prefix can have thousands of keys, so read one key and then skip past its prefix.
        root = self._etcd.with_prefix(ROOT_PREFIX)
        prefixes = list[str]()
        request = root.key_range("") | {"limit": 1, "keys_only": True}
        try:
            while len(prefixes) < MAX_PREFIXES:
                if not (keys := root.parse_entries(await root.call("kv/range", request))):
                    break
                name = next(iter(keys)).partition("/")[0]
                prefixes.append(f"{ROOT_PREFIX}{name}/")
                request["key"] = root.key_range(f"{name}/")["range_end"]
        except EtcdError as error:
            if error.code != PERMISSION_DENIED:  # An etcd user may be restricted to one prefix.
                raise
        return prefixes

    async def _score_prefix(
        self, prefix: str, local: PublishedServerInfo, cluster_id: str
    ) -> PrefixMatchScore:
        """Score how likely it is that the etcd keys under ``prefix`` belong to this triad.

        ``cluster_id`` comes from the local copy of the seat table.
        """
        etcd = self._etcd.with_prefix(prefix)
        try:
            entries = etcd.parse_entries(
                await etcd.read(*map(etcd.key_range, (SERVERS_PREFIX, LAST_WRITE_KEY, META_KEY)))
            )
            lineage = parse_lineage(entries)
            has_table = not {*lineage.meta.servers}.isdisjoint(local.servers)
            has_same_cluster_id = has_table and lineage.meta.cluster == cluster_id
            is_recognized = has_same_cluster_id or prefix in self._default_prefixes
            running = [
                PublishedServerInfo.decode(entry.value)
                for key, entry in entries.items()
                if key.startswith(SERVERS_PREFIX)
                and (is_recognized or await self._was_recently_renewed(entry.lease))
            ]
        except EtcdError as error:
            if error.code != PERMISSION_DENIED:
                raise
            return PrefixMatchScore(peers=-1)
        except (ValueError, TypeError, KeyError):  # Written by other software or a later release.
            return PrefixMatchScore()
        others = {info.server: info for info in running if info.server != local.server}
        peers = len(ClusterState(local=local, other_servers=others).peers)
        if not is_recognized:
            # Another vendor's triad may have run on these machines, and may still if the license
            # specifies no ports. The only evidence is a live server on this triad's own ports.
            has_ports = not all(server_id.startswith("0@") for server_id in local.servers)
            return PrefixMatchScore(peers=peers if has_ports else 0)
        term = lineage.last_write.term if has_table else 0
        return PrefixMatchScore(peers, has_same_cluster_id, has_table, term)

    async def _was_recently_renewed(self, lease: int) -> bool:
        """Whether an etcd lease was renewed in the last 5 s, which shows that its owner is alive.

        A killed server stays registered until its lease expires, which can take minutes. If it
        belonged to another triad on the same machines and ports, it would look like a peer, and
        this server would adopt the wrong key prefix and seat table.
        """
        response = await self._etcd.call("lease/timetolive", {"ID": str(lease)})
        remaining_s = int(response.get("TTL", 0))
        since_renewal_s = int(response.get("grantedTTL", 0)) - remaining_s
        return remaining_s >= 0 and since_renewal_s < SEARCH_INTERVAL_S
