"""The files of a node: loading them, incomplete logs, and refused states."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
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
from fakeserver.runtime.clock import is_same_boot
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import NodeStorage, read_cluster_id
from palserver.model.roles import Role
from palserver.model.seats import INITIAL_VERSION, RecordVersion, SeatGrant, SeatRecord
from tests.support.privileges import file_size_limit
from tests.support.simulated.fake_triad import SimulatedFakeTriad

BALLOT = SaveBallot(cluster="c1", term=7, voted_for=Role.SECONDARY, incarnation=3)
GRANT = SeatGrant(
    id="i", version="0", count=1, holder_json='{"user":"änn"}', ttl_s=2.0, granted_at=1.0
)
FIRST, SECOND, THIRD = ((RecordVersion(7, op),) for op in (1, 2, 3))
FREE = SeatRecord(feature="X", index=0, version=RecordVersion(7, 1), seq=1, grant=None)
HELD = replace(FREE, index=1, version=RecordVersion(7, 2), grant=GRANT)
FREED = AppendRecords(records=(FREE,), lineage=FIRST)
GRANTED = AppendRecords(records=(HELD,), lineage=SECOND)
WHOLE = DiskImage(ballot=BALLOT, records=(FREE, HELD), lineage=SECOND)


def disk(
    folder: Path, *, cluster: str = "c1", boot: str = "boot-1", fsync: bool = False
) -> NodeStorage:
    """Return the storage of one node."""
    return NodeStorage(folder, cluster=cluster, boot=boot, fsync=fsync)


def load(
    folder: Path, *, cluster: str = "c1", boot: str = "boot-1", fsync: bool = False
) -> DiskImage:
    """Return the state that a node loads."""
    with closing(disk(folder, cluster=cluster, boot=boot, fsync=fsync)) as found:
        return found.load()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder in which a node has run: a ballot, a table with one record, and one batch."""
    with_state = disk(tmp_path)
    with_state.save_ballot(BALLOT)
    with_state.open_log()
    with_state.append(FREED)
    with_state.append(GRANTED)
    with_state.close()
    return tmp_path


@pytest.mark.parametrize("length", range(370, 440, 5))
@pytest.mark.parametrize("is_persistent", [True, False])
def test_a_ballot_may_be_longer_or_shorter_than_the_one_before(
    tmp_path: Path, length: int, *, is_persistent: bool
) -> None:
    """E7: it is overwritten in place only if the new content covers the old one completely."""
    cluster = "c" * length
    with closing(
        NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=is_persistent)
    ) as own:
        own.load()
        for term, voted_for in ((1, None), (2, Role.SECONDARY), (3, None), (4, Role.PRIMARY)):
            own.save_ballot(replace(BALLOT, cluster=cluster, term=term, voted_for=voted_for))
            with closing(
                NodeStorage(
                    tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=is_persistent
                )
            ) as again:
                ballot = again._load_ballot()
            assert ballot is not None
            assert ballot.term == term
            assert ballot.voted_for == voted_for


@pytest.mark.parametrize("is_persistent", [True, False])
def test_the_state_of_another_node_of_the_cluster_is_refused(
    tmp_path: Path, *, is_persistent: bool
) -> None:
    """With swapped folders, a node would have a vote it never gave (E1)."""

    def of(role: str | None) -> NodeStorage:
        return NodeStorage(
            tmp_path, cluster="c1", boot="b", fsync=False, is_persistent=is_persistent, role=role
        )

    with closing(of("primary")) as own:
        own.save_ballot(BALLOT)
        own.open_log()
    with (
        closing(of("secondary")) as other,
        pytest.raises(
            InvalidStateError,
            match=r"to the primary, .* the secondary\.$",
        ),
    ):
        other.load()
    with closing(of("primary")) as again:
        assert again.load().ballot == BALLOT


def test_a_state_without_a_role_is_accepted(folder: Path) -> None:
    """Older versions did not store the role."""
    with closing(
        NodeStorage(folder, cluster="c1", boot="boot-1", fsync=False, role="tertiary")
    ) as found:
        assert found.load().ballot == BALLOT


def test_an_empty_folder_has_no_state(tmp_path: Path) -> None:
    """E2: a node without stored state may vote at once."""
    assert load(tmp_path / "new") == DiskImage()


def test_a_node_loads_what_it_wrote(folder: Path) -> None:
    """E7: the ballot, the newest records, and up to which operation they go."""
    assert load(folder) == WHOLE


def test_a_log_is_continued_at_a_start_or_begun_anew(folder: Path) -> None:
    """E7: a start writes one line, however large the table is."""
    for is_new, expected in ((False, WHOLE), (True, DiskImage(ballot=BALLOT))):
        with closing(disk(folder)) as again:
            again.load()
            again.open_log(is_new=is_new)
        assert load(folder) == expected


def test_append_before_the_log_is_open_is_an_error(folder: Path) -> None:
    """E7: nothing may follow an incomplete line."""
    with pytest.raises(RuntimeError):
        disk(folder).append(FREED)


@pytest.mark.parametrize("cut", [1, 2, 30])
def test_an_incomplete_last_line_loses_its_batch(folder: Path, cut: int) -> None:
    """E2: the end of the log is missing, so records may be missing. The next start cuts it off."""
    log = folder / "table.log"
    log.write_bytes(log.read_bytes()[:-cut])
    lacking = DiskImage(ballot=BALLOT, records=(FREE,), lineage=FIRST, may_lack_records=True)
    assert load(folder) == lacking
    with closing(disk(folder)) as again:
        again.load()
        again.open_log()
        again.append(GRANTED)
    assert load(folder) == WHOLE


def test_another_nodes_table_counts_from_its_last_piece_on(folder: Path) -> None:
    """E2, E7: until then, and if the transfer begins again, the own table is unchanged."""
    other = replace(HELD, version=RecordVersion(8, 3), grant=replace(GRANT, id="j"))
    late = (RecordVersion(7, 1), RecordVersion(8, 3))
    with closing(disk(folder)) as own:
        own.load()
        own.open_log()
        for entry in (
            AppendPiece(
                records=(replace(FREE, index=5, version=RecordVersion(8, 2)),),
                since=INITIAL_VERSION,
            ),
            AppendPiece(records=(), since=RecordVersion(7, 1)),
            AppendPiece(records=(other,), since=None),
        ):
            own.append(entry)
            own.close()
            assert load(folder) == WHOLE
            own.load()
            own.open_log()
        own.append(AdoptPieces(lineage=late))
    assert load(folder) == DiskImage(ballot=BALLOT, records=(FREE, other), lineage=late)


# --- compaction -----------------------------------------------------------------------------------


def compacted(own: NodeStorage) -> None:
    """Copy the table, with one entry in the midst."""
    table = own.table
    assert table.start_compaction((FREE, HELD), SECOND)
    assert not table.start_compaction((FREE, HELD), SECOND)
    own.append(AppendRecords(records=(replace(HELD, version=RecordVersion(7, 3)),), lineage=THIRD))
    while table.copy_next_batch():
        pass
    table.sync_compacted_file()


@pytest.mark.parametrize("fsync", [True, False])
def test_a_compacted_log_has_the_same_state_and_is_shorter(folder: Path, *, fsync: bool) -> None:
    """E7: what is appended meanwhile is in both files."""
    with closing(disk(folder, fsync=fsync)) as own:
        own.load()
        own.open_log()
        for _ in range(50):
            own.append(GRANTED)
        before = (folder / "table.log").stat().st_size
        compacted(own)
        own.table.finish_compaction()
        assert (folder / "table.log").stat().st_size < before / 4
    newest = replace(HELD, version=RecordVersion(7, 3))
    assert load(folder) == replace(WHOLE, records=(newest, FREE), lineage=THIRD)


def test_the_late_flush_of_a_dropped_copy_does_not_end_the_next_one(folder: Path) -> None:
    """E7: the log would be replaced by a part of the table."""
    before = load(folder)
    with closing(disk(folder)) as own:
        own.load()
        own.open_log()
        own.table.start_compaction(before.records, before.lineage)
        own.table.finish_compaction()
    assert load(folder) == before


def test_a_copy_that_another_nodes_table_overtakes_is_dropped(folder: Path) -> None:
    """E2, E7: it would have what the new table replaces."""
    with closing(disk(folder)) as own:
        own.load()
        own.open_log()
        compacted(own)
        own.append(AppendPiece(records=(), since=INITIAL_VERSION))
        own.append(AdoptPieces(lineage=()))
        assert not own.table.copy_next_batch()
        own.table.sync_compacted_file()
        own.table.finish_compaction()
    assert load(folder) == DiskImage(ballot=BALLOT)
    assert not (folder / "table.log.new").exists()


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: RLIMIT_FSIZE")
@pytest.mark.parametrize("room_bytes", [0, 10, 100])
def test_a_copy_on_a_full_disk_leaves_the_log_as_it_is(folder: Path, room_bytes: int) -> None:
    """E7."""
    with closing(disk(folder)) as own:
        own.load()
        own.open_log()
        with (
            file_size_limit(room_bytes),
            pytest.raises(OSError, match=r"too large|could be written"),
        ):
            compacted(own)
        own.table.abort_compaction()
    assert load(folder) == WHOLE


@pytest.mark.parametrize("content", [None, b"", b"\0" * 4096], ids=["gone", "empty", "zeros"])
def test_a_log_without_a_complete_line_may_lack_records(
    folder: Path, content: bytes | None
) -> None:
    """E2: a power cut can leave this of a file that was never flushed."""
    log = folder / "table.log"
    log.unlink() if content is None else log.write_bytes(content)
    assert load(folder) == DiskImage(ballot=BALLOT, may_lack_records=True)


def test_an_altered_line_in_the_middle_is_refused(folder: Path) -> None:
    """Altered state is not corrected.

    A crash cannot alter a line and leave the next one complete.
    """
    log = folder / "table.log"
    log.write_bytes(log.read_bytes().replace(b'["X",0,', b'["X",9,'))
    with pytest.raises(InvalidStateError, match=r"table.log is corrupt: line 2 "):
        load(folder)


def test_an_altered_ballot_is_refused(folder: Path) -> None:
    """E7: a ballot is replaced as a whole, so a crash cannot cause this."""
    ballot = folder / "ballot.json"
    ballot.write_bytes(ballot.read_bytes().replace(b'"term":7', b'"term":1'))
    with pytest.raises(InvalidStateError, match=r"ballot.json is corrupt"):
        load(folder)


def test_the_state_of_another_cluster_is_refused(folder: Path) -> None:
    """The message names both clusters."""
    with pytest.raises(InvalidStateError, match=r"belongs to cluster 'c1', .* cluster 'c2'"):
        load(folder, cluster="c2")
    assert read_cluster_id(folder) == "c1"
    assert read_cluster_id(folder / "nowhere") is None


def test_state_that_is_in_use_is_refused(folder: Path) -> None:
    """Two nodes with the same state would vote twice (E1)."""
    first = disk(folder)
    first.load()
    with pytest.raises(InvalidStateError, match=r"is in use by another node\.$"):
        load(folder)
    first.close()
    assert load(folder).ballot == BALLOT


def test_a_newer_format_is_refused(folder: Path) -> None:
    """State from a newer version."""
    content = b'{"format":4,"anything":"else"}'
    (folder / "ballot.json").write_bytes(b"%08x %b\n" % (crc32(content), content))
    with pytest.raises(InvalidStateError, match=r"format 4, .* reads format 3"):
        load(folder)


def test_unflushed_records_may_be_lacking_after_a_reboot(folder: Path) -> None:
    """E2: written without fsync, and the machine has rebooted since.

    The setting of the previous run counts, not that of the current one.
    """
    assert load(folder, boot="boot-2", fsync=True) == replace(WHOLE, may_lack_records=True)


def test_missing_records_are_remembered_across_restarts(folder: Path) -> None:
    """E2: a second start must not treat the rewritten log as complete."""
    with closing(disk(folder)) as first:
        first.load()
        first.save_ballot(replace(BALLOT, may_lack_records=True))
        first.open_log()
    found = load(folder).ballot
    assert found is not None
    assert found.may_lack_records


def test_flushed_records_survive_a_reboot(folder: Path) -> None:
    """E2, E7."""
    flushing = disk(folder, fsync=True)
    flushing.load()
    flushing.open_log()
    flushing.close()
    assert load(folder, boot="boot-2") == WHOLE


@pytest.fixture
def flushed(folder: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The files that were flushed, in order."""
    names: list[str] = []

    def fsync(file: int) -> None:
        found = os.fstat(file)
        names.extend(path.name for path in folder.iterdir() if os.path.samestat(path.stat(), found))

    monkeypatch.setattr(os, "fsync", fsync)
    return names


def test_the_log_is_flushed_before_a_ballot_that_calls_it_complete(
    folder: Path, flushed: list[str]
) -> None:
    """E2, E7: after a power cut between the two, the node must know that records are missing."""
    with closing(disk(folder, fsync=True)) as own:
        own.load()
        own.open_log()
        own.append(GRANTED)
        own.save_ballot(BALLOT)
    assert flushed == ["table.log", "ballot.json.new"]


@pytest.mark.parametrize("borrowed_until, expected", [(0.0, []), (9.0, ["table.log"])])
def test_borrowed_seats_of_a_killed_node_are_flushed_at_its_next_start(
    folder: Path, flushed: list[str], borrowed_until: float, expected: list[str]
) -> None:
    """B1: it was killed between a write and the flush, and now acknowledges what it reads."""
    grant = replace(GRANT, borrowed_until=borrowed_until)
    seat = replace(HELD, version=RecordVersion(7, 3), grant=grant)
    with closing(disk(folder)) as killed:
        killed.load()
        killed.open_log()
        killed.append(AppendRecords(records=(seat,), lineage=THIRD))
    with closing(disk(folder)) as own:
        own.load()
        own.save_ballot(BALLOT)
        own.open_log()
        own.flush()
        own.flush()
    assert [name for name in flushed if name == "table.log"] == expected


@pytest.mark.parametrize(
    "name, other, expected",
    [
        ("a", "a", True),
        ("a", "b", False),
        ("1000", "1004", True),
        ("1000", "1005", False),
        ("1000", "a", False),
        ("", "None", False),
    ],
)
def test_two_names_of_one_boot_are_recognized(name: str, other: str, *, expected: bool) -> None:
    """E2: a boot id of the kernel, or a boot time within a few seconds. In doubt, another boot."""
    assert is_same_boot(name, other) is expected


def test_a_crash_between_two_files_leaves_the_old_ones(folder: Path) -> None:
    """E7: files are replaced by a rename, so an incomplete file has another name."""
    (folder / "ballot.json.new").write_bytes(b"half")
    (folder / "table.log.new").write_bytes(b"half")
    assert load(folder) == WHOLE


@pytest.mark.parametrize("records", [10, COMPACTION_THRESHOLD + 10])
def test_the_records_of_earlier_runs_count_towards_a_compaction(folder: Path, records: int) -> None:
    """E7: or the log of a node that is restarted often grows without bound."""
    with closing(disk(folder)) as earlier:
        earlier.load()
        earlier.open_log()
        earlier.append(AppendRecords(records=(FREE,) * records, lineage=SECOND))
    config = SimulatedFakeTriad().hosts[Role.PRIMARY].config
    state = DurableState(config, load(folder), failover_s=1.0, now=0.0)
    state.append((), 0.0, up_to=RecordVersion(7, 3))
    assert isinstance(state.effects[-1], CompactLog) == (records > COMPACTION_THRESHOLD)
