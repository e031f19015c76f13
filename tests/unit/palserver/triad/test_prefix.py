"""What a server remembers of its triad's folder in etcd, and when it leaves that folder."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from palserver.triad import prefix
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.election.session import SERVERS_PREFIX as PRESENT
from palserver.triad.etcd.client import PERMISSION_DENIED, EtcdError, KeyValue
from palserver.triad.prefix import PREFIX_FILE, EtcdPrefixResolver, PrefixMatchScore
from palserver.triad.replication.lineage import (
    META_KEY,
    SeatTableLineage,
    SeatTableMetadata,
    WriteId,
)

SERVERS = ["27000@a", "27000@b", "27000@c"]
OLD, NEW = "/palserver/old/", "/palserver/new/"
OWN, PEER = (
    PublishedServerInfo(server=each, name=each, servers=SERVERS, alphabetical=SERVERS)
    for each in SERVERS[:2]
)


def start(folder, servers=SERVERS, *, found=None):
    """Return a stand-in for etcd and its finder, for a license of the vendor "new"."""
    etcd = SimpleNamespace(prefix=found)
    return etcd, EtcdPrefixResolver(etcd, folder, ["new"], servers)


def meet(folder, *peers, **more):
    roster = ClusterState(local=OWN, other_servers={each.server: each for each in peers}, **more)
    asyncio.run(start(folder, found=OLD)[1].save_if_confirmed(roster))


def test_the_prefix_is_remembered_once_a_peer_was_met_there(tmp_path):
    meet(tmp_path)
    assert start(tmp_path)[0].prefix is None
    meet(tmp_path, PEER)
    assert start(tmp_path)[0].prefix == OLD


def test_a_folder_with_the_table_of_another_triad_is_not_remembered(tmp_path):
    meet(
        tmp_path,
        PEER,
        lineage=SeatTableLineage(meta=SeatTableMetadata(servers=["27000@x", "27000@y", "27000@z"])),
    )
    assert start(tmp_path)[0].prefix is None


def test_the_memory_outlasts_a_new_machine_but_not_a_copy_to_another_triad(tmp_path):
    meet(tmp_path, PEER)
    assert start(tmp_path, [*SERVERS[:2], "27000@d"])[0].prefix == OLD
    assert start(tmp_path, ["27000@x", "27000@y", "27000@z"])[0].prefix is None


@pytest.mark.parametrize("text", ["", "[]", '{"prefix": "/other/", "servers": ["27000@a"]}'])
def test_a_damaged_memory_is_passed_over(tmp_path, text):
    (tmp_path / PREFIX_FILE).write_text(text)
    assert start(tmp_path)[0].prefix is None


@pytest.mark.parametrize("peers, chosen", [(1, NEW), (2, OLD)])
def test_a_lone_server_moves_only_to_both_others(tmp_path, monkeypatch, peers, chosen):
    """Two lone servers would change places for ever."""

    async def list_folders():
        return [OLD]

    async def weigh(folder, *_):
        return PrefixMatchScore(peers=peers * (folder == OLD))

    monkeypatch.setattr(prefix, "SEARCH_INTERVAL_S", 0.0)
    finder = start(tmp_path, found=NEW)[1]
    monkeypatch.setattr(finder, "_list_prefixes", list_folders)
    monkeypatch.setattr(finder, "_score_prefix", weigh)
    assert asyncio.run(finder.find(OWN, "")) == chosen


OTHERS = ["27000@x", "27000@y", "27000@z"]
NO_PORTS = ["0@a", "0@b", "0@c"]
RUNNING, KILLED = 1, 2  # leases


def table(cluster="ours", term=1, servers=SERVERS):
    meta = SeatTableMetadata(cluster=cluster, servers=servers)
    rows = SeatTableLineage(WriteId(term, 0, "election"), meta).to_rows()
    return {key: KeyValue(key, value, 1, 1, 0) for key, value in rows.items()}


def peer(lease=RUNNING, servers=SERVERS):
    value = replace(PEER, server=servers[1], servers=servers).encode()
    return {PRESENT + "b": KeyValue(PRESENT + "b", value, 1, 1, lease)}


class _StoredFolders:
    """A stand-in for an etcd with these entries in each folder; None if it may not be read."""

    def __init__(self, folders, prefix=None):
        self.folders, self.prefix = folders, prefix
        self.key_range = self.parse_entries = lambda given: given

    def with_prefix(self, prefix):
        return _StoredFolders(self.folders, prefix)

    async def read(self, *_):
        if self.folders[self.prefix] is None:
            raise EtcdError("permission denied", code=PERMISSION_DENIED)
        return self.folders[self.prefix]

    async def call(self, _, request):
        return {"grantedTTL": 240, "TTL": 240 if request["ID"] == str(RUNNING) else 200}


def choose(folder, monkeypatch, new, old, servers=SERVERS):
    """Return the folder that a server without a memory takes. NEW is called after its vendor."""

    async def list_folders():
        return [OLD]

    monkeypatch.setattr(prefix, "SEARCH_INTERVAL_S", 0.001)
    finder = EtcdPrefixResolver(_StoredFolders({NEW: new, OLD: old}), folder, ["new"], servers)
    monkeypatch.setattr(finder, "_list_prefixes", list_folders)
    return asyncio.run(finder.find(replace(OWN, server=servers[0], servers=servers), "ours"))


CHOICES = {
    "no signs": ({}, {}, NEW),
    "a running peer": ({}, peer(), OLD),
    "a killed peer in a strange folder": ({}, peer(KILLED), NEW),
    "a killed peer beside the own table": (table(term=2), table() | peer(KILLED), OLD),
    "a killed peer in the vendor's folder": (peer(KILLED), table(), NEW),
    "a server of another triad": ({}, peer(servers=OTHERS), NEW),
    "a peer before the own table": (table(), peer(), OLD),
    "the own table before a later one": (table("theirs", term=9), table(), OLD),
    "the later of two own tables": (table(), table(term=2), OLD),
    "another vendor's table on these machines": ({}, table("theirs"), NEW),
    "a copy of the own table on other machines": ({}, table(servers=OTHERS), NEW),
    "a folder that may not be read": (None, {}, OLD),
    "the keys of another program": (
        {},
        {META_KEY: KeyValue(META_KEY, b"?", 1, 1, 0)} | peer(),
        NEW,
    ),
}


@pytest.mark.parametrize("case", CHOICES)
def test_the_folder_with_the_strongest_signs_is_taken(tmp_path, monkeypatch, case):
    new, old, chosen = CHOICES[case]
    assert choose(tmp_path, monkeypatch, new, old) == chosen


def test_servers_without_ports_may_be_those_of_another_vendor(tmp_path, monkeypatch):
    assert choose(tmp_path, monkeypatch, {}, peer(servers=NO_PORTS), NO_PORTS) == NEW


def test_servers_that_were_killed_a_moment_ago_are_not_joined(tmp_path, monkeypatch):
    old = peer()

    async def let_time_pass(_):
        old.update(peer(KILLED))

    monkeypatch.setattr(prefix, "asyncio", SimpleNamespace(sleep=let_time_pass))
    assert choose(tmp_path, monkeypatch, {}, old) == NEW
