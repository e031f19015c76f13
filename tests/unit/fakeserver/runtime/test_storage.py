"""A node's ballot and table log: loading, crash recovery, compaction and validation (E7)."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch
from zlib import crc32

import pytest

from fakeserver.consensus.durable_state import COMPACTION_THRESHOLD, DurableState
from fakeserver.model.events import (
    AdoptPieces,
    AppendPiece,
    AppendRecords,
    CompactLog,
    DiskImage,
    SaveBallot,
)
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import NodeStorage, read_cluster_id
from palserver.model.roles import Role
from palserver.model.seats import INITIAL_VERSION, RecordVersion, SeatGrant, SeatRecord
from tests.support.privileges import file_size_limit
from tests.support.simulated.fake_triad import InMemoryTriad

BALLOT = SaveBallot(cluster="c1", term=7, voted_for=Role.SECONDARY, incarnation=3)
GRANT = SeatGrant(
    id="i", version="0", count=1, holder_json='{"user":"änn"}', ttl_s=2.0, granted_at=1.0
)
UP_TO_OP_1, UP_TO_OP_2, UP_TO_OP_3 = ((RecordVersion(7, op),) for op in (1, 2, 3))
FREE_SEAT = SeatRecord(feature="X", index=0, version=RecordVersion(7, 1), seq=1, grant=None)
HELD_SEAT = replace(FREE_SEAT, index=1, version=RecordVersion(7, 2), grant=GRANT)
CHECKIN_ENTRY = AppendRecords(records=(FREE_SEAT,), lineage=UP_TO_OP_1)
GRANT_ENTRY = AppendRecords(records=(HELD_SEAT,), lineage=UP_TO_OP_2)
SAVED_STATE = DiskImage(ballot=BALLOT, records=(FREE_SEAT, HELD_SEAT), lineage=UP_TO_OP_2)


def make_storage(
    state_dir: Path, *, cluster: str = "c1", boot: str = "boot-1", fsync: bool = False
) -> NodeStorage:
    return NodeStorage(state_dir, cluster=cluster, boot=boot, fsync=fsync)


def load_state(
    state_dir: Path, *, cluster: str = "c1", boot: str = "boot-1", fsync: bool = False
) -> DiskImage:
    with closing(make_storage(state_dir, cluster=cluster, boot=boot, fsync=fsync)) as storage:
        return storage.load()


@pytest.fixture
def state_dir(tmp_path: Path) -> Path:
    """A node's state directory with a saved ballot (term and vote) and two log entries."""
    storage = make_storage(tmp_path)
    storage.save_ballot(BALLOT)
    storage.open_log()
    storage.append(CHECKIN_ENTRY)
    storage.append(GRANT_ENTRY)
    storage.close()
    return tmp_path


@pytest.mark.parametrize("length", range(370, 440, 5))
@pytest.mark.parametrize("is_persistent", [True, False])
def test_ballot_can_be_replaced_by_longer_or_shorter_one(
    tmp_path: Path, length: int, *, is_persistent: bool
) -> None:
    """The ballot file may be overwritten in place only if no old bytes would remain.

    ``length`` varies the size of the content, which is padded to a minimum width.
    """
    cluster = "c" * length
    with closing(
        NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=is_persistent)
    ) as storage:
        storage.load()
        for term, voted_for in ((1, None), (2, Role.SECONDARY), (3, None), (4, Role.PRIMARY)):
            storage.save_ballot(replace(BALLOT, cluster=cluster, term=term, voted_for=voted_for))
            with closing(
                NodeStorage(
                    tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=is_persistent
                )
            ) as reopened:
                ballot = reopened._load_ballot()
            assert ballot is not None
            assert ballot.term == term
            assert ballot.voted_for == voted_for


@pytest.mark.parametrize("is_persistent", [True, False])
def test_state_of_other_role_is_rejected(tmp_path: Path, *, is_persistent: bool) -> None:
    """With swapped state directories, a node would inherit a vote that it never cast."""

    def storage_for(role: str | None) -> NodeStorage:
        return NodeStorage(
            tmp_path, cluster="c1", boot="b", fsync=False, is_persistent=is_persistent, role=role
        )

    with closing(storage_for("primary")) as storage:
        storage.save_ballot(BALLOT)
        storage.open_log()

    with (
        closing(storage_for("secondary")) as secondary_storage,
        pytest.raises(
            InvalidStateError,
            match=r"to the primary, .* the secondary\.$",
        ),
    ):
        secondary_storage.load()

    with closing(storage_for("primary")) as reopened:
        assert reopened.load().ballot == BALLOT


def test_state_without_stored_role_is_accepted(state_dir: Path) -> None:
    """Older versions did not store the role, and neither does the fixture."""
    with closing(
        NodeStorage(state_dir, cluster="c1", boot="boot-1", fsync=False, role="tertiary")
    ) as storage:
        assert storage.load().ballot == BALLOT


def test_new_directory_loads_as_empty_state(tmp_path: Path) -> None:
    assert load_state(tmp_path / "new") == DiskImage()


def test_saved_ballot_and_records_are_loaded(state_dir: Path) -> None:
    assert load_state(state_dir) == SAVED_STATE


def test_open_log_keeps_records_unless_new_log_is_requested(state_dir: Path) -> None:
    for is_new, expected in ((False, SAVED_STATE), (True, DiskImage(ballot=BALLOT))):
        with closing(make_storage(state_dir)) as reopened:
            reopened.load()
            reopened.open_log(is_new=is_new)
        assert load_state(state_dir) == expected


def test_append_before_open_log_raises(state_dir: Path) -> None:
    """Appending requires ``open_log``, which first removes any torn last line from a crash."""
    with pytest.raises(RuntimeError):
        make_storage(state_dir).append(CHECKIN_ENTRY)


@pytest.mark.parametrize("truncated_bytes", [1, 2, 30])
def test_torn_last_line_is_dropped_and_flagged_as_data_loss(
    state_dir: Path, truncated_bytes: int
) -> None:
    """A crash cuts off the last of the log's entries, ``GRANT_ENTRY``. Earlier ones must load."""
    log = state_dir / "table.log"
    log.write_bytes(log.read_bytes()[:-truncated_bytes])
    partial_state = DiskImage(
        ballot=BALLOT, records=(FREE_SEAT,), lineage=UP_TO_OP_1, may_lack_records=True
    )
    assert load_state(state_dir) == partial_state

    # Reopening removes the torn line, so the entry can be appended again.
    with closing(make_storage(state_dir)) as reopened:
        reopened.load()
        reopened.open_log()
        reopened.append(GRANT_ENTRY)
    assert load_state(state_dir) == SAVED_STATE


def test_snapshot_chunks_take_effect_only_when_adopted(state_dir: Path) -> None:
    """A restart during the transfer of a peer's seat table must leave the local one unchanged."""
    peer_seat = replace(HELD_SEAT, version=RecordVersion(8, 3), grant=replace(GRANT, id="j"))
    peer_lineage = (RecordVersion(7, 1), RecordVersion(8, 3))
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.open_log()
        for chunk in (
            # A transfer that is abandoned.
            AppendPiece(
                records=(replace(FREE_SEAT, index=5, version=RecordVersion(8, 2)),),
                since=INITIAL_VERSION,
            ),
            # A second transfer in two chunks, which keeps local records up to ``since``.
            AppendPiece(records=(), since=RecordVersion(7, 1)),
            AppendPiece(records=(peer_seat,), since=None),
        ):
            storage.append(chunk)
            storage.close()
            assert load_state(state_dir) == SAVED_STATE
            storage.load()
            storage.open_log()

        storage.append(AdoptPieces(lineage=peer_lineage))
    assert load_state(state_dir) == DiskImage(
        ballot=BALLOT, records=(FREE_SEAT, peer_seat), lineage=peer_lineage
    )


# --- compaction -----------------------------------------------------------------------------------


def prepare_compaction(storage: NodeStorage) -> None:
    """Run a log compaction up to its final rename, appending one entry while it is in progress."""
    table = storage.table
    assert table.start_compaction((FREE_SEAT, HELD_SEAT), UP_TO_OP_2)
    # Only one compaction can run at a time.
    assert not table.start_compaction((FREE_SEAT, HELD_SEAT), UP_TO_OP_2)
    storage.append(
        AppendRecords(
            records=(replace(HELD_SEAT, version=RecordVersion(7, 3)),), lineage=UP_TO_OP_3
        )
    )
    while table.copy_next_batch():
        pass
    table.sync_compacted_file()


@pytest.mark.parametrize("fsync", [True, False])
def test_compaction_shrinks_log_and_keeps_concurrent_append(
    state_dir: Path, *, fsync: bool
) -> None:
    with closing(make_storage(state_dir, fsync=fsync)) as storage:
        storage.load()
        storage.open_log()
        for _ in range(50):
            storage.append(GRANT_ENTRY)
        original_size = (state_dir / "table.log").stat().st_size

        prepare_compaction(storage)
        storage.table.finish_compaction()
        assert (state_dir / "table.log").stat().st_size < original_size / 4

    # prepare_compaction() appended this record while the log was being copied.
    appended_seat = replace(HELD_SEAT, version=RecordVersion(7, 3))
    assert load_state(state_dir) == replace(
        SAVED_STATE, records=(appended_seat, FREE_SEAT), lineage=UP_TO_OP_3
    )


def test_log_stays_writable_after_compaction_fails_to_rename(state_dir: Path) -> None:
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.open_log()
        prepare_compaction(storage)
        with (
            patch.object(Path, "replace", side_effect=PermissionError),
            pytest.raises(PermissionError),
        ):
            storage.table.finish_compaction()
        assert not (state_dir / "table.log.new").exists()
        storage.append(AppendPiece(records=(), since=INITIAL_VERSION))
        storage.append(AdoptPieces(lineage=()))
    assert load_state(state_dir) == DiskImage(ballot=BALLOT)


def test_finishing_incomplete_compaction_leaves_log_unchanged(state_dir: Path) -> None:
    """An aborted compaction's background flush may complete just after the next one has started."""
    original_state = load_state(state_dir)
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.open_log()
        storage.table.start_compaction(original_state.records, original_state.lineage)
        storage.table.finish_compaction()
    assert load_state(state_dir) == original_state


def test_adopting_snapshot_aborts_running_compaction(state_dir: Path) -> None:
    """Otherwise the compacted log would restore the records that the snapshot replaced."""
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.open_log()
        prepare_compaction(storage)
        # Replace the table with a peer's empty snapshot.
        storage.append(AppendPiece(records=(), since=INITIAL_VERSION))
        storage.append(AdoptPieces(lineage=()))
        assert not storage.table.copy_next_batch()
        storage.table.sync_compacted_file()
        storage.table.finish_compaction()
    assert load_state(state_dir) == DiskImage(ballot=BALLOT)
    assert not (state_dir / "table.log.new").exists()


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: RLIMIT_FSIZE")
@pytest.mark.parametrize("limit_bytes", [0, 10, 100])
def test_compaction_on_full_disk_leaves_log_unchanged(state_dir: Path, limit_bytes: int) -> None:
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.open_log()
        with (
            file_size_limit(limit_bytes),
            pytest.raises(OSError, match=r"too large|could be written"),
        ):
            prepare_compaction(storage)
        storage.table.abort_compaction()
    assert load_state(state_dir) == SAVED_STATE


@pytest.mark.parametrize("content", [None, b"", b"\0" * 4096], ids=["gone", "empty", "zeros"])
def test_missing_or_blank_log_is_flagged_as_data_loss(
    state_dir: Path, content: bytes | None
) -> None:
    """A power failure can leave an unflushed file missing, empty or filled with zeros."""
    log = state_dir / "table.log"
    if content is None:
        log.unlink()
    else:
        log.write_bytes(content)
    assert load_state(state_dir) == DiskImage(ballot=BALLOT, may_lack_records=True)


def test_corrupt_line_in_middle_of_log_is_rejected(state_dir: Path) -> None:
    """A crash can only damage the last line, so this must not be repaired silently."""
    log = state_dir / "table.log"
    log.write_bytes(log.read_bytes().replace(b'["X",0,', b'["X",9,'))
    with pytest.raises(InvalidStateError, match=r"table.log is corrupt: line 2 "):
        load_state(state_dir)


def test_corrupt_ballot_is_rejected(state_dir: Path) -> None:
    """The file is replaced atomically, so a crash cannot explain a checksum mismatch."""
    ballot = state_dir / "ballot.json"
    ballot.write_bytes(ballot.read_bytes().replace(b'"term":7', b'"term":1'))
    with pytest.raises(InvalidStateError, match=r"ballot.json is corrupt"):
        load_state(state_dir)


def test_state_of_other_cluster_is_rejected(state_dir: Path) -> None:
    with pytest.raises(InvalidStateError, match=r"belongs to cluster 'c1', .* cluster 'c2'"):
        load_state(state_dir, cluster="c2")


def test_read_cluster_id_returns_stored_id_or_none(state_dir: Path) -> None:
    assert read_cluster_id(state_dir) == "c1"
    assert read_cluster_id(state_dir / "nowhere") is None


def test_state_directory_is_locked_while_in_use(state_dir: Path) -> None:
    """Two nodes that shared it could vote twice in one term."""
    storage = make_storage(state_dir)
    storage.load()
    with pytest.raises(InvalidStateError, match=r"is in use by another node\.$"):
        load_state(state_dir)
    storage.close()
    assert load_state(state_dir).ballot == BALLOT


def test_newer_state_format_is_rejected(state_dir: Path) -> None:
    content = b'{"format":4,"anything":"else"}'
    (state_dir / "ballot.json").write_bytes(b"%08x %b\n" % (crc32(content), content))
    with pytest.raises(InvalidStateError, match=r"format 4, .* reads format 3"):
        load_state(state_dir)


def test_reboot_flags_data_loss_if_log_was_written_without_fsync(state_dir: Path) -> None:
    """The fixture wrote the log during "boot-1" without fsync. Enabling it now does not help."""
    assert load_state(state_dir, boot="boot-2", fsync=True) == replace(
        SAVED_STATE, may_lack_records=True
    )


def test_data_loss_flag_in_ballot_survives_restart(state_dir: Path) -> None:
    """A second restart must not treat the repaired log as complete."""
    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.save_ballot(replace(BALLOT, may_lack_records=True))
        storage.open_log()
    ballot = load_state(state_dir).ballot
    assert ballot is not None
    assert ballot.may_lack_records


def test_reboot_flags_no_data_loss_if_log_was_written_with_fsync(state_dir: Path) -> None:
    # Reopen the log with fsync during "boot-1", then load it after a reboot.
    storage = make_storage(state_dir, fsync=True)
    storage.load()
    storage.open_log()
    storage.close()
    assert load_state(state_dir, boot="boot-2") == SAVED_STATE


@pytest.fixture
def fsynced_files(state_dir: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replace ``os.fsync`` with a stub that records the names of the files, in order."""
    names: list[str] = []

    def fsync(fd: int) -> None:
        file_stat = os.fstat(fd)
        names.extend(
            path.name for path in state_dir.iterdir() if os.path.samestat(path.stat(), file_stat)
        )

    monkeypatch.setattr(os, "fsync", fsync)
    return names


def test_log_is_fsynced_before_ballot(state_dir: Path, fsynced_files: list[str]) -> None:
    """The ballot says that no records are missing, which must hold after a power failure."""
    with closing(make_storage(state_dir, fsync=True)) as storage:
        storage.load()
        storage.open_log()
        storage.append(GRANT_ENTRY)
        storage.save_ballot(BALLOT)
    assert fsynced_files == ["table.log", "ballot.json.new"]


@pytest.mark.parametrize("borrowed_until, expected", [(0.0, []), (9.0, ["table.log"])])
def test_log_is_fsynced_once_at_startup_only_if_seat_is_borrowed(
    state_dir: Path, fsynced_files: list[str], borrowed_until: float, expected: list[str]
) -> None:
    """Borrowed seats must be durable, but the last run may have crashed before flushing them."""
    grant = replace(GRANT, borrowed_until=borrowed_until)
    seat = replace(HELD_SEAT, version=RecordVersion(7, 3), grant=grant)
    with closing(make_storage(state_dir)) as previous_run:
        previous_run.load()
        previous_run.open_log()
        previous_run.append(AppendRecords(records=(seat,), lineage=UP_TO_OP_3))

    with closing(make_storage(state_dir)) as storage:
        storage.load()
        storage.save_ballot(BALLOT)
        storage.open_log()
        storage.flush()
        storage.flush()
    assert [name for name in fsynced_files if name == "table.log"] == expected


def test_temporary_files_left_by_crash_are_ignored(state_dir: Path) -> None:
    (state_dir / "ballot.json.new").write_bytes(b"half")
    (state_dir / "table.log.new").write_bytes(b"half")
    assert load_state(state_dir) == SAVED_STATE


@pytest.mark.parametrize("record_count", [10, COMPACTION_THRESHOLD + 10])
def test_records_from_previous_runs_count_towards_compaction(
    state_dir: Path, record_count: int
) -> None:
    """Otherwise the log of a frequently restarted node would grow without bound."""
    with closing(make_storage(state_dir)) as previous_run:
        previous_run.load()
        previous_run.open_log()
        previous_run.append(AppendRecords(records=(FREE_SEAT,) * record_count, lineage=UP_TO_OP_2))

    config = InMemoryTriad().hosts[Role.PRIMARY].config
    state = DurableState(config, load_state(state_dir), failover_s=1.0, now=0.0)
    # Any append, even an empty one, checks whether the log needs compaction.
    state.append((), 0.0, up_to=RecordVersion(7, 3))
    assert isinstance(state.effects[-1], CompactLog) == (record_count > COMPACTION_THRESHOLD)


@pytest.mark.parametrize("cluster", ["c", "c" * 600])
def test_non_persistent_storage_loads_last_saved_ballot(tmp_path: Path, cluster: str) -> None:
    """The ballot (term and vote) is overwritten in place, by longer or shorter content."""
    storage = NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=False)
    storage.load()
    for term, role in ((9_999, Role.SECONDARY), (10_000, None), (3, Role.PRIMARY)):
        storage.save_ballot(SaveBallot(cluster=cluster, term=term, voted_for=role, incarnation=1))
        storage.open_log()
    storage.close()

    reopened = NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=False)
    image = reopened.load()
    reopened.close()
    assert image.ballot is not None
    assert image.ballot.term == 3
    assert image.ballot.voted_for == Role.PRIMARY
    assert image.may_lack_records is False
