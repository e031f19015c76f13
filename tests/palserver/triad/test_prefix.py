"""What a server remembers of its triad's folder in etcd, and when it leaves that folder."""

import asyncio
from types import SimpleNamespace

import pytest

from palserver.triad import prefix
from palserver.triad.lineage import Lineage, TableMeta
from palserver.triad.prefix import MEMORY, Evidence, PrefixFinder
from palserver.triad.roster import Presence, Roster

SERVERS = ["27000@a", "27000@b", "27000@c"]
OLD, NEW = "/palserver/old/", "/palserver/new/"
OWN, PEER = (
    Presence(server=each, name=each, servers=SERVERS, alphabetical=SERVERS) for each in SERVERS[:2]
)


def start(folder, servers=SERVERS, *, found=None):
    """Return a stand-in for etcd and its finder, for a license of the vendor "new"."""
    etcd = SimpleNamespace(prefix=found)
    return etcd, PrefixFinder(etcd, folder, ["new"], servers)


def meet(folder, *peers, **more):
    roster = Roster(own=OWN, others={each.server: each for each in peers}, **more)
    asyncio.run(start(folder, found=OLD)[1].note(roster))


def test_the_prefix_is_remembered_once_a_peer_was_met_there(tmp_path):
    meet(tmp_path)
    assert start(tmp_path)[0].prefix is None
    meet(tmp_path, PEER)
    assert start(tmp_path)[0].prefix == OLD


def test_a_folder_with_the_table_of_another_triad_is_not_remembered(tmp_path):
    meet(tmp_path, PEER, lineage=Lineage(meta=TableMeta(servers=["27000@x", "27000@y", "27000@z"])))
    assert start(tmp_path)[0].prefix is None


def test_the_memory_outlasts_a_new_machine_but_not_a_copy_to_another_triad(tmp_path):
    meet(tmp_path, PEER)
    assert start(tmp_path, [*SERVERS[:2], "27000@d"])[0].prefix == OLD
    assert start(tmp_path, ["27000@x", "27000@y", "27000@z"])[0].prefix is None


@pytest.mark.parametrize("text", ["", "[]", '{"prefix": "/other/", "servers": ["27000@a"]}'])
def test_a_damaged_memory_is_passed_over(tmp_path, text):
    (tmp_path / MEMORY).write_text(text)
    assert start(tmp_path)[0].prefix is None


@pytest.mark.parametrize("peers, chosen", [(1, NEW), (2, OLD)])
def test_a_lone_server_moves_only_to_both_others(tmp_path, monkeypatch, peers, chosen):
    """Two lone servers would change places for ever."""

    async def list_folders():
        return [OLD]

    async def weigh(folder, *_):
        return Evidence(peers=peers * (folder == OLD))

    monkeypatch.setattr(prefix, "LOOK_S", 0.0)
    finder = start(tmp_path, found=NEW)[1]
    monkeypatch.setattr(finder, "_list_folders", list_folders)
    monkeypatch.setattr(finder, "_weigh", weigh)
    assert asyncio.run(finder.find(OWN, "")) == chosen
