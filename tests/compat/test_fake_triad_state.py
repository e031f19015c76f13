"""The fake triad loads and migrates the state of earlier releases (see ``programs/store.py``)."""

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
from tests.support.releases import RELEASES, STORED_FIXTURES_DIR, with_stored_files


@pytest.fixture
def state_dir(tmp_path):
    """A copy of a fake node's state directory in format 1, which needs migration."""
    return shutil.copytree(STORED_FIXTURES_DIR / "87c3004/state/secondary", tmp_path / "node")


def load_state(state_dir, cluster=None):
    """Load a fake node's state as it would after a reboot, migrating it if necessary."""
    storage = NodeStorage(
        state_dir, cluster=cluster or read_cluster_id(state_dir), boot="next", fsync=True
    )
    with closing(storage):
        return storage.load()


def read_state_files(state_dir):
    """Return the contents of each file, except the lock file "claim"."""
    return {path.name: path.read_bytes() for path in state_dir.iterdir() if path.name != "claim"}


def change_header(path, **fields):
    """Update fields in a state file's header line, keeping its checksum valid."""
    header, *rest = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join([encode_line(decode_line(header) | fields), *rest]))


@pytest.mark.parametrize("commit", with_stored_files(RELEASES))
def test_fake_triad_restores_released_seats_term_and_seq(commit, tmp_path):
    """The current fake triad starts from a state directory that an earlier release wrote.

    Three of four seats are held, and the primary's copy is out of date. The second start reads the
    state that the first one migrated.
    """
    metadata = json.loads((STORED_FIXTURES_DIR / commit / "facts.json").read_text())
    state = shutil.copytree(STORED_FIXTURES_DIR / commit / "state", tmp_path / "state")
    for roles in (("primary", "tertiary"), ("primary", "secondary")):
        triad = FakeTriad(
            {"F": 4}, heartbeat_s=0.3, ttl_s=600, state_dir=state, in_process=True, start=roles
        )
        with triad, Client(triad.servername, timeout=60) as client, client.checkout("F") as lease:
            # The election term and the grant sequence number continue from the stored values.
            assert lease.grant.term > metadata["term"]
            assert lease.grant.seq > max(entry["seq"] for entry in metadata["held"].values())

            # That was the last free seat, because the two stored checkouts still count.
            with pytest.raises(SeatsTaken):
                client.checkout("F")
            assert [entry.holder.user for entry in client.usage()[0].holders].count("usér") == 2

            # A resent request gets its original grant, or 410 Gone if it was checked in.
            for checkout_id, held in metadata["held"].items():
                response = repeat_checkout(triad, checkout_id, held["count"])
                assert response.status_code == 200
                assert response.json()["seq"] == held["seq"]
            assert repeat_checkout(triad, metadata["returned"], 1).status_code == 410


def repeat_checkout(triad, checkout_id, count):
    """Resend a stored checkout request to the master, and return the HTTP response."""
    node = triad.wait_for_master(30)
    holder = {"user": "usér", "host": "pc1", "display": "", "app": "", "pid": 0}
    body = {"feature": "F", "version": "0", "count": count, "holder": holder}
    url = f"http://{node.host}:{node.port}/v1/checkouts/{checkout_id}"
    return httpx.put(url, json=body, trust_env=False, timeout=30)


CRASHING_MIGRATION = """
import os, sys
from pathlib import Path
from fakeserver.runtime import migration, storage

def crash(*arguments):
    if sys.argv[2] == "migration.write_all":
        arguments[0].write(arguments[1][:200])
    os._exit(9)

exec(f"{sys.argv[2]} = crash")
state_dir = Path(sys.argv[1])
cluster = storage.read_cluster_id(state_dir)
disk = storage.NodeStorage(state_dir, cluster=cluster, boot="next", fsync=True)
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
def test_crash_during_migration_loses_no_state(step, state_dir, tmp_path):
    """A crash at any step of the format migration must leave state that still loads in full.

    A child process migrates the state, and calls ``os._exit(9)`` in the function ``step``.
    """
    # Migrate a copy without a crash, and check that it is a meaningful baseline.
    expected = load_state(shutil.copytree(state_dir, tmp_path / "undisturbed"))
    assert len(expected.records) == 5
    assert expected.lineage == ((2, 3),)
    assert expected.may_lack_records is False

    result = subprocess.run(
        [sys.executable, "-c", CRASHING_MIGRATION, state_dir, step], check=False, timeout=60
    )
    assert result.returncode == 9
    assert load_state(state_dir) == expected


def test_truncated_log_stays_marked_incomplete_after_migration(state_dir):
    """Rewriting a truncated log in the new format must not hide that records were lost.

    The first load migrates the log. The second imitates a restart right after that.
    """
    log = state_dir / "table.log"
    log.write_bytes(log.read_bytes()[:-10])
    for state in (load_state(state_dir), load_state(state_dir)):
        # (term, last operation): the intact log ends at operation 3.
        assert state.lineage == ((2, 2),)
        assert state.may_lack_records is True


def test_unflushed_log_stays_marked_incomplete_after_migration(state_dir):
    """A log written without fsync may lose records in a reboot. Migration must not hide that."""
    change_header(state_dir / "table.log", fsync=False)
    assert load_state(state_dir).may_lack_records


def assert_load_fails_without_changes(state_dir, reason, cluster=None):
    before = read_state_files(state_dir)
    with pytest.raises(InvalidStateError, match=reason):
        load_state(state_dir, cluster)
    assert read_state_files(state_dir) == before


def test_migration_on_full_disk_fails_and_preserves_old_state(state_dir, monkeypatch):

    def fail(_):
        raise OSError(errno.ENOSPC, "No space")

    monkeypatch.setattr(os, "fsync", fail)
    assert_load_fails_without_changes(state_dir, "Cannot migrate .* from format 1: No space")


def test_state_of_other_cluster_is_not_migrated(state_dir):
    assert_load_fails_without_changes(state_dir, "belongs to cluster", cluster="other")


def test_corrupt_state_is_not_migrated(state_dir):
    """Migration would hide the corruption by writing valid checksums."""
    log = state_dir / "table.log"
    log.write_bytes(log.read_bytes().replace(b"pc1", b"pc2", 1))
    assert_load_fails_without_changes(state_dir, "line 3 has an invalid checksum")


@pytest.mark.parametrize("name", ["ballot.json", "table.log"])
def test_newer_state_format_is_rejected_and_left_unchanged(name, state_dir):
    change_header(state_dir / name, format=FORMAT + 1)
    assert_load_fails_without_changes(state_dir, f"has format {FORMAT + 1}, but this version")
    # The same applies when the newer file is the only one.
    other_name = "table.log" if name == "ballot.json" else "ballot.json"
    (state_dir / other_name).unlink()
    assert_load_fails_without_changes(state_dir, f"has format {FORMAT + 1}, but this version")
