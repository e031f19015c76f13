"""The state of fake nodes that a release stored opens whole. ``programs/store.py`` wrote it."""

import errno
import json
import os
import shutil
import subprocess
import sys
from contextlib import closing

import httpx
import pytest

from fakeserver import FakeTriad
from fakeserver.runtime.state_lines import FORMAT, InvalidStateError, decode_line, encode_line
from fakeserver.runtime.storage import NodeStorage, read_cluster_id
from palclient import Client, SeatsTaken
from tests.support.releases import RELEASES, STORED_FIXTURES_DIR


@pytest.fixture
def folder(tmp_path):
    """The folder of one node, in format 1."""
    return shutil.copytree(STORED_FIXTURES_DIR / "87c3004/state/secondary", tmp_path / "node")


def load(folder, cluster=None):
    """Read the state as a node does after a reboot."""
    storage = NodeStorage(
        folder, cluster=cluster or read_cluster_id(folder), boot="next", fsync=True
    )
    with closing(storage):
        return storage.load()


def contents(folder):
    """The bytes of each file but the lock."""
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "claim"}


def change_header(path, **members):
    """Change the first line of a file, with a valid checksum."""
    first, *rest = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join([encode_line(decode_line(first) | members), *rest]))


@pytest.mark.parametrize("commit", RELEASES)
def test_a_triad_continues_with_seats_term_and_seq(commit, tmp_path):
    """The primary's table is stale. The second start reads what the first one left."""
    facts = json.loads((STORED_FIXTURES_DIR / commit / "facts.json").read_text())
    state = shutil.copytree(STORED_FIXTURES_DIR / commit / "state", tmp_path / "state")
    for start in (("primary", "tertiary"), ("primary", "secondary")):
        triad = FakeTriad(
            {"F": 4}, heartbeat_s=0.3, ttl_s=600, state_dir=state, in_process=True, start=start
        )
        with triad, Client(triad.servername, timeout=60) as client, client.checkout("F") as lease:
            assert lease.grant.term > facts["term"]
            assert lease.grant.seq > max(each["seq"] for each in facts["held"].values())
            with pytest.raises(SeatsTaken):
                client.checkout("F")
            assert [each.holder.user for each in client.usage()[0].holders].count("usér") == 2
            for seat, held in facts["held"].items():
                reply = claim(triad, seat, held["count"])
                assert reply.status_code == 200
                assert reply.json()["seq"] == held["seq"]
            assert claim(triad, facts["returned"], 1).status_code == 410


def claim(triad, seat, count):
    """Ask the master again for a checkout."""
    node = triad.wait_for_master(30)
    holder = {"user": "usér", "host": "pc1", "display": "", "app": "", "pid": 0}
    body = {"feature": "F", "version": "0", "count": count, "holder": holder}
    url = f"http://{node.host}:{node.port}/v1/checkouts/{seat}"
    return httpx.put(url, json=body, trust_env=False, timeout=30)


KILLED = """
import os, sys
from pathlib import Path
from fakeserver.runtime import migration, storage

def die(*arguments):
    if sys.argv[2] == "migration.write_all":
        arguments[0].write(arguments[1][:200])
    os._exit(9)

exec(f"{sys.argv[2]} = die")
folder = Path(sys.argv[1])
cluster = storage.read_cluster_id(folder)
disk = storage.NodeStorage(folder, cluster=cluster, boot="next", fsync=True)
disk.save_ballot(disk.load().ballot)
disk.open_log()
"""


@pytest.mark.parametrize(
    "step",
    [
        "migration.write_all",
        "Path.replace",
        "migration.fsync_directory",
        "storage.write_all",
        "storage.NodeStorage.open_log",
    ],
)
def test_a_kill_during_the_migration_loses_nothing(step, folder, tmp_path):
    """The process ends without any cleanup at each step that writes."""
    whole = load(shutil.copytree(folder, tmp_path / "undisturbed"))
    assert len(whole.records) == 5
    assert whole.lineage == ((2, 3),)
    assert whole.may_lack_records is False
    done = subprocess.run([sys.executable, "-c", KILLED, folder, step], check=False, timeout=60)
    assert done.returncode == 9
    assert load(folder) == whole


def test_a_torn_log_stays_known_as_one(folder):
    """Also if the node dies before it has noted that in its ballot."""
    log = folder / "table.log"
    log.write_bytes(log.read_bytes()[:-10])
    for image in (load(folder), load(folder)):
        assert image.lineage == ((2, 2),)
        assert image.may_lack_records is True


def test_a_log_that_was_not_flushed_before_a_reboot_stays_known_as_one(folder):
    """The migration's own flush does not bring lost records back."""
    change_header(folder / "table.log", fsync=False)
    assert load(folder).may_lack_records


def assert_refused(folder, reason, cluster=None):
    """The state is refused, and stays as it is."""
    before = contents(folder)
    with pytest.raises(InvalidStateError, match=reason):
        load(folder, cluster)
    assert contents(folder) == before


def test_a_full_disk_leaves_the_old_state(folder, monkeypatch):
    """With cause and remedy."""

    def fail(_):
        raise OSError(errno.ENOSPC, "No space")

    monkeypatch.setattr(os, "fsync", fail)
    assert_refused(folder, "Cannot migrate .* from format 1: No space")


def test_altered_or_foreign_state_is_not_migrated(folder):
    """The migration would give it valid checksums."""
    assert_refused(folder, "belongs to cluster", "other")
    log = folder / "table.log"
    log.write_bytes(log.read_bytes().replace(b"pc1", b"pc2", 1))
    assert_refused(folder, "line 3 has an invalid checksum")


@pytest.mark.parametrize("name", ["ballot.json", "table.log"])
def test_newer_state_is_refused_and_untouched(name, folder):
    """Also when it is the only file."""
    change_header(folder / name, format=FORMAT + 1)
    assert_refused(folder, f"has format {FORMAT + 1}, but this version")
    (folder / ({"ballot.json", "table.log"} - {name}).pop()).unlink()
    assert_refused(folder, f"has format {FORMAT + 1}, but this version")
