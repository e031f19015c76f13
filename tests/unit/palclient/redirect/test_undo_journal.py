"""Writing the undo journal, and appending to that of an earlier run."""

from __future__ import annotations

import errno
import json
import os
import sys
import tracemalloc
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from palclient import cli
from palclient.cli.exit_codes import ExitCode
from palclient.errors import ConfigError
from palclient.platforms.files import try_lock
from palclient.redirect import undo_journal
from palclient.redirect.journal_reader import read_journal
from palclient.redirect.plan import plan_redirect, undo_redirect
from palclient.redirect.results import Status
from palclient.redirect.run_history import clean_up_killed_runs, list_runs, register_run
from palclient.redirect.undo_journal import UndoJournal, get_journal_directory, seek_end
from tests.support.privileges import file_size_limit
from tests.support.redirect_api import NEW_TRIAD, OLD_INI, plan_change, write_ini
from tests.support.systems import needs_posix


def test_journal_lists_all_files_up_front_and_is_private(
    tmp_path: Path, state_directory: Path
) -> None:
    """A run may be killed at any time, so the undo journal must list files before they change."""
    for number in range(3):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    snapshots: list[list[str]] = []

    def snapshot_journal_targets(completed: int, total: int) -> None:
        """Record the paths in the journal when the first INI file has been written."""
        del total
        if completed == 1:
            (journal,) = state_directory.rglob("*.jsonl")
            snapshots.append(
                [json.loads(line).get("target", "") for line in journal.read_text().splitlines()]
            )

    report = plan.apply(jobs=1, on_progress=snapshot_journal_targets)
    assert [target for target in snapshots[0] if target] == [
        str(tmp_path / f"{number}.ini") for number in range(3)
    ]
    assert report.journal is not None
    assert report.journal.startswith(str(state_directory))
    if os.name == "posix":
        # Only the owner can access the journal.
        assert Path(report.journal).stat().st_mode & 0o077 == 0


def test_journal_is_flushed_before_first_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power failure after the first rename must not lose the journal."""
    write_ini(tmp_path)
    real_fsync = os.fsync
    flushed_inodes = list[int]()

    def recording_fsync(descriptor: int) -> None:
        flushed_inodes.append(os.fstat(descriptor).st_ino)
        real_fsync(descriptor)

    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    monkeypatch.setattr(os, "fsync", recording_fsync)
    plan.apply(journal=tmp_path / "journal")
    assert flushed_inodes == [
        (tmp_path / "journal").stat().st_ino,
        (tmp_path / "x.ini").stat().st_ino,
    ]


def test_ctrl_c_while_writing_journal_leaves_no_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A partial journal would be mistaken for that of a killed run."""
    path = write_ini(tmp_path)

    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(os, "fsync", interrupt)
    assert cli.main(["redirect", "--to", NEW_TRIAD, str(path)]) == ExitCode.INTERRUPTED
    assert "No INI file was changed." in capsys.readouterr().err
    assert list_runs() == ()
    assert path.read_bytes() == OLD_INI.encode()


@pytest.mark.parametrize("complete_lines", [0, 1, 3, 5, 6, 8])
def test_rerun_continues_truncated_journal_and_undo_restores_all(
    tmp_path: Path, complete_lines: int
) -> None:
    """A redirect is killed after ``complete_lines`` journal lines, and is then run again.

    Both runs share the journal, so they must be listed as one run and be undone together.
    """
    journal = tmp_path / "journal"
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini", f"{OLD_INI}{number}")
    plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)

    # Simulate a kill in the middle of a journal line.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:complete_lines]) + lines[complete_lines][:20])
    for number in range(4):
        # No file is written until the header and all four changes (five lines) are in the journal.
        # After that, assume that every other file was written.
        if complete_lines < 5 or number % 2:
            write_ini(tmp_path, f"{number}.ini", f"{OLD_INI}{number}")

    report = plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)
    assert report.is_complete
    assert all(NEW_TRIAD.encode() in path.read_bytes() for path in tmp_path.glob("*.ini"))

    # Two run IDs that share a journal are listed as one run.
    register_run(str(journal), "ab")
    register_run(str(journal), "cd")
    clean_up_killed_runs()
    assert [(run.written, run.files, run.state) for run in list_runs()] == [(4, 4, "complete")]

    assert len(undo_redirect(journal).of(Status.CHANGED)) == 4
    # Each file still ends with "other=1" and its own number.
    assert [path.read_text()[-2:] for path in sorted(tmp_path.glob("*.ini"))] == [
        f"1{number}" for number in range(4)
    ]


@pytest.mark.long(each_python=True)
def test_appending_to_journal_does_not_hold_earlier_changes_in_memory(
    tmp_path, monkeypatch
) -> None:
    """A plan for 100,000 files already takes most of the 150 MB memory budget."""
    # pathlib interns names, and a resize of Python's 2 MB intern table would distort the peak.
    monkeypatch.setattr("sys.intern", str)
    changes = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).changes
    journal = str(tmp_path / "journal")
    UndoJournal.create(journal, run_id="ab", changes=changes * 2000).close()

    tracemalloc.start()
    try:
        UndoJournal.create(journal, run_id="cd", changes=changes).close()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    # Less than 400 bytes for each earlier change.
    assert peak_bytes / 2000 < 400


def test_failed_windows_lock_restores_file_position(
    tmp_path: Path,
) -> None:
    """Locking seeks a terabyte past the end. If a share has no locks, writes must not go there."""
    msvcrt = Mock(locking=Mock(side_effect=OSError("no locks")))
    with (tmp_path / "journal").open("w+b") as file, pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "msvcrt", msvcrt)
        patch.setattr(sys, "platform", "win32")
        assert try_lock(file) is None
        assert file.tell() == 0


def test_journal_in_use_by_another_run_is_rejected(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    journal_path = str(tmp_path / "journal")
    plan = plan_redirect(path, to=NEW_TRIAD)
    open_journal = UndoJournal.create(journal_path, run_id="ab", changes=plan.changes)
    before = Path(journal_path).read_bytes()

    with pytest.raises(ConfigError, match="still in progress"):
        plan.apply(journal=journal_path)
    assert path.read_bytes() == OLD_INI.encode()
    assert Path(journal_path).read_bytes() == before
    open_journal.close()


def test_undone_journal_cannot_be_reused(tmp_path: Path) -> None:
    """A second undo could not tell which content to restore."""
    path = write_ini(tmp_path)
    journal = tmp_path / "journal"
    plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    undo_redirect(journal)
    before = journal.read_bytes()

    with pytest.raises(ConfigError, match=r"was undone\. No INI file was changed"):
        plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.encode()
    assert journal.read_bytes() == before


@needs_posix("symbolic links and modes")
def test_full_disk_leaves_existing_journal_intact(tmp_path: Path) -> None:
    """The earlier run must remain undoable."""
    journal = tmp_path / "journal"
    plan_redirect(write_ini(tmp_path, "first.ini"), to=NEW_TRIAD).apply(journal=journal)
    before = journal.read_bytes()
    for number in range(30):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)

    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=journal)
    assert journal.read_bytes() == before


def test_unusable_journal_path_aborts_before_any_change(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    unrelated_file = write_ini(tmp_path, "taken", "mine")
    for journal in (unrelated_file, path / "no" / "journal"):
        with pytest.raises(ConfigError, match="No INI file was changed"):
            plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.encode()
    assert unrelated_file.read_text() == "mine"


@needs_posix("symbolic links and modes")
def test_full_disk_while_writing_journal_aborts_before_any_change(tmp_path: Path) -> None:
    for number in range(30):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=tmp_path / "journal")
    assert not (tmp_path / "journal").exists()
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}


@pytest.mark.parametrize(
    "platform, variables, parent",
    [
        ("win32", {}, "home/AppData/Local"),
        ("win32", {"LOCALAPPDATA": "custom"}, "custom"),
        ("darwin", {"XDG_STATE_HOME": "custom"}, "home/Library/Application Support"),
        ("linux", {}, "home/.local/state"),
        ("linux", {"XDG_STATE_HOME": "custom"}, "custom"),
        ("aix", {}, "home/.local/state"),
    ],
)
def test_journal_directory_follows_platform_convention(monkeypatch, platform, variables, parent):
    monkeypatch.setattr(undo_journal, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(Path, "home", lambda: Path("home"))
    for name in ("LOCALAPPDATA", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, variables.get(name, ""))
    assert get_journal_directory() == Path(parent, "palclient", "redirect")


@pytest.mark.parametrize("platform, variable", [("win32", "LOCALAPPDATA"), ("darwin", "HOME")])
def test_missing_home_error_names_variable_to_set(monkeypatch, platform, variable):
    monkeypatch.setattr(undo_journal, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(Path, "home", Mock(side_effect=RuntimeError))
    monkeypatch.delenv("LOCALAPPDATA")
    with pytest.raises(ConfigError, match=variable):
        get_journal_directory()


@needs_posix("modes")
def test_default_journal_directory_is_private(tmp_path):
    plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).apply()
    assert get_journal_directory().stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("name", ["archive", "undo"])
def test_custom_journal_path_creates_only_its_own_directory(tmp_path, state_directory, name):
    plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).apply(
        journal=state_directory / name / "journal"
    )
    assert [path.name for path in state_directory.iterdir()] == [name]


def test_journal_path_with_nul_character_is_rejected(tmp_path):
    with pytest.raises(ConfigError):
        UndoJournal.create(str(tmp_path / "a\0b"), run_id="ab", changes=[])


@pytest.mark.parametrize("is_undo, warning_count", [(False, 1), (True, 0)])
def test_failed_journal_write_gives_warning_except_during_undo(is_undo, warning_count):
    file = Mock(closed=False, write=Mock(side_effect=OSError(errno.ENOSPC, "Disk full")))
    warnings = UndoJournal("run.jsonl", file, file_count=1, is_undo=is_undo).close()
    assert len(warnings) == warning_count
    assert all("run.jsonl" in warning and "Disk full" in warning for warning in warnings)


def test_appended_run_keeps_run_id_and_counts_changes_of_both_runs(tmp_path):
    path = str(tmp_path / "journal")
    change = plan_change(write_ini(tmp_path))
    UndoJournal.create(path, run_id="ab", changes=[change] * 3).close()

    journal = UndoJournal.create(path, run_id="cd", changes=[change] * 2)
    # Changes are numbered from 0 across both runs, so 4 is the last one.
    journal.record_start(4)
    journal.close()

    end_record = read_journal(path).event
    assert journal.run == "ab"
    assert end_record["files"] == 5
    assert end_record["unsure"] == [4]  # started, but never finished


@pytest.mark.parametrize(
    "content, expected",
    [(b"", b""), (b"half", b""), (b"one\n", b"one\n"), (b"ab\nhalf line", b"ab\n")],
)
def test_seek_end_removes_incomplete_last_line(content, expected):
    file = BytesIO(content)
    seek_end(file)
    assert file.getvalue() == expected
    assert file.tell() == len(expected)
