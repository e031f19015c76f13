"""Find the key prefix under which a triad keeps its data in etcd, if ``--etcd-prefix`` is not set.

A new triad makes its prefix from the first vendor in its license, such as ``/palserver/acme/``. A
later license can have another first vendor. A server that then used the new vendor's prefix would
never meet the other two, which still use the old prefix. So each server stores the prefix in its
state folder, and a server without a stored prefix searches etcd for its triad.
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
"""How often a server searches etcd's key prefixes again while it has met no other server."""

log = logging.getLogger("palserver")


class PrefixMatchScore(NamedTuple):
    """The signs that the data under one key prefix in etcd belongs to this server's triad.

    The fields are in order of importance, so the prefix with the greatest tuple is chosen.

    Attributes:
        peers: How many other servers of this triad are running with that prefix. It is -1 if etcd
            does not permit this server to read there.
        has_own_table: ``has_table`` is true, and that seat table also has the same cluster id as
            this server's local copy.
        has_table: There is a seat table under the prefix, and it names a server of this license.
        term: The latest term of that seat table; 0 if ``has_table`` is false.
    """

    peers: int = 0
    has_same_cluster_id: bool = False
    has_table: bool = False
    term: int = 0


class KeyPrefixFinder:
    """Finds the key prefix, such as ``/palserver/acme/``, under which a triad has its data in etcd.

    The prefix is saved in the file ``prefix.json``. If an earlier run has saved a prefix, the
    constructor sets it on the client ``etcd``. The coroutines raise EtcdError.

    Args:
        etcd: The client for etcd. Its prefix is not set yet.
        folder: The server's state folder, which holds ``prefix.json``.
        vendors: The vendor names in the license. A new triad makes its prefix from the first name.
        servers: The ids of the three servers in the license. A saved prefix is ignored if it was
            saved for a triad with none of these servers.
    """

    def __init__(
        self, etcd: EtcdClient, state_dir: Path, vendors: Collection[str], servers: Collection[str]
    ) -> None:
        self._etcd = etcd
        self._path = state_dir / PREFIX_FILE
        self._vendor_prefixes = [f"{ROOT_PREFIX}{vendor}/" for vendor in vendors]
        self._next_search_at = clock.elapsed_s() + SEARCH_INTERVAL_S
        self._has_seen_peer = False
        self._saved: object = None
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._saved = stored = read_json(self._path)
            # A state folder may have been copied to the machines of another triad.
            if str(stored["prefix"]).startswith(ROOT_PREFIX) and {*stored["servers"]} & {*servers}:
                etcd.prefix = stored["prefix"]

    async def find(self, local: PublishedServerInfo, cluster_id: str) -> str:
        """Return the key prefix in etcd that this server should use now.

        A server that is alone may have chosen another prefix than its two partners, which started
        later. So until it has met one of them, this method searches all prefixes in etcd every few
        seconds. After that it returns the prefix that is in use.

        ``own`` describes this server, and ``cluster`` is the cluster id in its local copy. The
        search recognizes the triad's data by them.
        """
        prefix = self._etcd.prefix
        if prefix is not None and (self._has_seen_peer or clock.elapsed_s() < self._next_search_at):
            return prefix
        folders = dict.fromkeys([*self._vendor_prefixes, *await self._list_prefixes()])
        found = {each: await self._score_prefix(each, local, cluster_id) for each in folders}
        best = max(found, key=found.__getitem__)
        if (
            prefix is None
            and best not in self._vendor_prefixes
            and not found[best].has_same_cluster_id
        ):
            # Servers that were killed a moment ago still seem to run; see `_is_running`.
            await asyncio.sleep(SEARCH_INTERVAL_S)
            found = {each: await self._score_prefix(each, local, cluster_id) for each in folders}
            best = max(found, key=found.__getitem__)
        self._next_search_at = clock.elapsed_s() + SEARCH_INTERVAL_S
        # Two lone servers that went to each other's folder would never meet.
        if prefix is not None and found[best].peers < 2:
            return prefix
        if best != self._vendor_prefixes[0]:
            log.info("This triad has its keys in etcd below %s.", best)
        return best

    async def save_if_confirmed(self, roster: ClusterState) -> None:
        """Save the etcd key prefix in ``prefix.json``, once a second server is seen to use it."""
        if not roster.peers or roster.has_foreign_table:
            return
        self._has_seen_peer = True
        members = {
            "version": FORMAT_VERSION,
            "prefix": self._etcd.prefix,
            "servers": roster.local.servers,
        }
        if members != self._saved:
            self._saved = members
            with suppress(OSError):  # the next start then looks in etcd
                await asyncio.to_thread(write_json, self._path, members)

    async def _list_prefixes(self) -> list[str]:
        """Return each triad's key prefix that is in use in etcd, such as ``/palserver/acme/``."""
        # Only one etcd key is read under each prefix, since a triad may have many thousands.
        root = self._etcd.with_prefix(ROOT_PREFIX)
        folders = list[str]()
        request = root.key_range("") | {"limit": 1, "keys_only": True}
        try:
            while len(folders) < MAX_PREFIXES:
                if not (keys := root.parse_entries(await root.call("kv/range", request))):
                    break
                name = next(iter(keys)).partition("/")[0]
                folders.append(f"{ROOT_PREFIX}{name}/")
                request["key"] = root.key_range(f"{name}/")["range_end"]
        except EtcdError as error:
            if error.code != PERMISSION_DENIED:  # a user of etcd may see only its own folder
                raise
        return folders

    async def _score_prefix(
        self, folder: str, own: PublishedServerInfo, cluster: str
    ) -> PrefixMatchScore:
        """Return the signs that the etcd keys with the prefix ``folder`` belong to this triad.

        ``own`` describes this server, and ``cluster`` is the cluster id of its local copy.
        """
        etcd = self._etcd.with_prefix(folder)
        try:
            entries = etcd.parse_entries(
                await etcd.read(*map(etcd.key_range, (SERVERS_PREFIX, LAST_WRITE_KEY, META_KEY)))
            )
            lineage = parse_lineage(entries)
            has_table = not {*lineage.meta.servers}.isdisjoint(own.servers)
            has_own_table = has_table and lineage.meta.cluster == cluster
            is_familiar = has_own_table or folder in self._vendor_prefixes
            present = [
                PublishedServerInfo.decode(entry.value)
                for key, entry in entries.items()
                if key.startswith(SERVERS_PREFIX)
                and (is_familiar or await self._was_recently_renewed(entry.lease))
            ]
        except EtcdError as error:
            if error.code != PERMISSION_DENIED:
                raise
            return PrefixMatchScore(peers=-1)
        except (ValueError, TypeError, KeyError):  # the keys of another program or a later version
            return PrefixMatchScore()
        others = {each.server: each for each in present if each.server != own.server}
        peers = len(ClusterState(local=own, other_servers=others).peers)
        if not is_familiar:
            # The triad of another vendor may have run on these machines, and without ports on its
            # SERVER lines it may still. Only servers that run on this triad's ports prove more.
            has_ports = not all(each.startswith("0@") for each in own.servers)
            return PrefixMatchScore(peers=peers * has_ports)
        return PrefixMatchScore(
            peers, has_own_table, has_table, lineage.last_write.term * has_table
        )

    async def _was_recently_renewed(self, lease: int) -> bool:
        """Return whether the server with this etcd lease has renewed it in the last 5 s.

        A killed server still appears in etcd until its etcd lease ends, which can take minutes.
        This check tells it from a running server.
        """
        # Suppose that another vendor's triad was just killed on the same machines and ports. Its
        # servers have the same ids as this triad's. If they counted as running, this server would
        # choose their key prefix, and take over the wrong seat table.
        answer = await self._etcd.call("lease/timetolive", {"ID": str(lease)})
        left_s = int(answer.get("TTL", 0))
        return left_s >= 0 and int(answer.get("grantedTTL", 0)) - left_s < SEARCH_INTERVAL_S
