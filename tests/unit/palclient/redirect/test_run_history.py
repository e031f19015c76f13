"""Listing past runs, and cleaning up after killed ones."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from palclient import cli
from palclient.cli.exit_codes import ExitCode
from palclient.errors import ConfigError
from palclient.redirect import run_history
from palclient.redirect.apply import apply_change, get_temp_file_name
from palclient.redirect.plan import plan_redirect, undo_redirect
from palclient.redirect.results import FileChange, FileOutcome, RedirectInterrupted, Status, Why
from palclient.redirect.run_history import clean_up_killed_runs, list_runs, register_run
from palclient.redirect.undo_journal import UndoJournal, get_journal_directory, new_journal_path
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.redirect_api import NEW_TRIAD, OLD_INI, apply_redirect, write_ini
from tests.support.systems import needs_posix


def simulate_killed_run(directory: Path, journal: Path, written: int) -> None:
    """Leave the journal and temporary file of a run that was killed after ``written`` files."""
    changes = plan_redirect(directory, to=NEW_TRIAD).changes
    run_id = "ab"
    UndoJournal.create(str(journal), run_id, changes).close()
    # Remove the end record.
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:-1]))
    register_run(str(journal), run_id)
    for change in changes[:written]:
        apply_change(change, run_id, is_wanted=lambda: True)
    (directory / get_temp_file_name(changes[written], run_id)).touch()


@pytest.mark.parametrize("partial_line", [b"", b"{", b'{"n": 3, "became": "untouched"}'])
def test_cleanup_keeps_journal_with_partial_last_line_readable(
    tmp_path: Path, partial_line: bytes
) -> None:
    """The records that the cleanup appends must not continue a half-written line."""
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    journal = Path(apply_redirect(tmp_path).journal or "")
    # Simulate a kill: keep the header, the four changes and two outcomes, and revert 0.ini.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:7]) + partial_line)
    (tmp_path / "0.ini").write_bytes(OLD_INI.encode())

    (run,) = clean_up_killed_runs()

    # 0.ini counts as written only if one of the two recorded outcomes says so.
    is_first_file_recorded = b'"n": 0' in b"".join(lines[5:7])
    assert run.written == (4 if is_first_file_recorded else 3)
    assert run.files == 4
    assert run.state == "interrupted"
    assert clean_up_killed_runs() == ()
    assert undo_redirect(journal).is_complete
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}


def test_cleanup_detects_repeated_kills_in_same_journal(tmp_path: Path) -> None:
    """The end record that one cleanup appends must not hide the next killed run."""
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    for kills in (1, 2, 3):
        simulate_killed_run(tmp_path, tmp_path / "journal", written=1)
        assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(kills, 4)]
        assert not list(tmp_path.glob(".palclient-*"))


@pytest.mark.parametrize("written", [0, 1])
def test_undo_keeps_settings_saved_between_killed_run_and_rerun(
    tmp_path: Path, written: int
) -> None:
    """A redirect is killed after ``written`` files, and is run again with the same journal.

    Undoing both runs must not revert an edit that the application made between them.
    """
    path = write_ini(tmp_path, "a.ini")
    journal = tmp_path / "journal"
    write_ini(tmp_path, "b.ini")
    simulate_killed_run(tmp_path, journal, written)
    # The application saves a new setting, along with the old SERVERNAME.
    saved_content = write_ini(tmp_path, "a.ini", f"{OLD_INI}\r\nwidth=800").read_bytes()
    clean_up_killed_runs()
    plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)

    assert len(undo_redirect(journal).of(Status.CHANGED)) == 2
    assert path.read_bytes() == saved_content
    # A second undo finds both files already restored.
    assert len(undo_redirect(journal).of(Status.RIGHT)) == 2


def test_cleanup_detects_killed_run_appended_to_finished_journal(tmp_path: Path) -> None:
    """The first run's end record must not hide that the second run was killed."""
    journal = Path(apply_redirect(write_ini(tmp_path, "first.ini")).journal or "")
    (change,) = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).changes
    reopened_journal = UndoJournal.create(str(journal), run_id="ab", changes=[change])
    # Simulate a kill by discarding the end record that close() writes.
    content_before_close = journal.read_bytes()
    reopened_journal.close()
    journal.write_bytes(content_before_close)
    temp_file = write_ini(tmp_path, get_temp_file_name(change, reopened_journal.run), "half")

    assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(1, 2)]
    assert not temp_file.exists()


def test_cleanup_removes_temp_file_of_interrupted_undo(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(2):
        write_ini(tmp_path, f"{number}.ini")
    journal = apply_redirect(tmp_path).journal or ""
    # The user has restored one file manually, so the undo has only the other to restore.
    write_ini(tmp_path, "0.ini")

    def interrupt_mid_write(change: FileChange, run_id: str, *_: object) -> FileOutcome:
        (tmp_path / get_temp_file_name(change, run_id)).write_bytes(b"half")
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("palclient.redirect.plan.apply_change", interrupt_mid_write)
        with pytest.raises(RedirectInterrupted):
            undo_redirect(journal)
    assert len(list(tmp_path.glob(".palclient-*"))) == 1

    # The undo was interrupted rather than killed, so it is cleaned up without being reported.
    assert clean_up_killed_runs() == ()
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written, run.files) for run in list_runs()] == [("partly undone", 0, 1)]


def test_list_runs_tracks_state_through_redirects_and_undos(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    first_journal = apply_redirect(path).journal or ""
    (run,) = list_runs()
    assert run.journal == first_journal
    assert run.state == "complete"
    assert run.written == 1
    assert run.files == 1

    undo_redirect(first_journal)
    assert [run.state for run in list_runs()] == ["undone"]

    # A run with a custom journal path is listed as soon as that journal exists.
    plan = plan_redirect(path, to=NEW_TRIAD)
    register_run(str(tmp_path / "elsewhere"), plan.run)
    assert len(list_runs()) == 1
    plan.apply(journal=tmp_path / "elsewhere")
    assert str(tmp_path / "elsewhere") in [run.journal for run in list_runs()]

    # The file has been edited, so these undos restore nothing and the list stays the same.
    path.write_text("[mine]")
    undo_redirect(tmp_path / "elsewhere")
    assert sorted(run.state for run in list_runs()) == ["complete", "undone"]
    undo_redirect(first_journal)
    assert [(run.written, run.files) for run in list_runs()] == [(1, 1), (1, 1)]


@needs_posix("symbolic links and modes")
def test_unreadable_journal_directory_fails_listing_but_not_cleanup(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Running under ``sudo`` with the user's HOME leaves such a directory."""
    with unprivileged_directory() as directory:
        for name in ("XDG_STATE_HOME", "HOME"):
            monkeypatch.setenv(name, str(directory))
        journal_directory = get_journal_directory()
        journal_directory.mkdir(parents=True)
        # This also imports the command, which "nobody" cannot do if Python is in root's home.
        assert cli.main(["redirect", "--journals"]) == ExitCode.OK

        journal_directory.chmod(0)
        with as_nobody():
            assert clean_up_killed_runs() == ()
            assert cli.main(["redirect", "--journals"]) == ExitCode.USAGE
        journal_directory.chmod(0o700)
    assert f"{journal_directory}: cannot list the journals" in capsys.readouterr().err


def test_cleanup_retries_unresponsive_machine_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each attempt takes seconds, so a decommissioned machine must not delay every future run."""
    write_ini(tmp_path)
    journal = Path(apply_redirect(tmp_path).journal or "")
    # Simulate a kill: keep only the header and the planned change.
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:2]))
    timeout_outcome = FileOutcome(path="x", status=Status.FAILED, why=Why.SILENT)
    files_per_attempt = list[int]()

    def time_out(changes: Sequence[FileChange], *_: object) -> Iterator[tuple[int, FileOutcome]]:
        files_per_attempt.append(len(changes))
        return ((number, timeout_outcome) for number in range(len(changes)))

    monkeypatch.setattr(run_history, "run_changes", time_out)
    # Only the first cleanup reports the killed run.
    assert [len(clean_up_killed_runs()) for _ in range(4)] == [1, 0, 0, 0]
    assert files_per_attempt == [1, 1]


def test_active_run_is_neither_cleaned_up_nor_undone(tmp_path: Path) -> None:
    """Its temporary files are in use, and an undo would race with it."""
    write_ini(tmp_path)
    (change,) = plan_redirect(tmp_path, to=NEW_TRIAD).changes
    run_id = "ab"
    journal_path = new_journal_path(run_id)  # named after the current second
    with closing(UndoJournal.create(journal_path, run_id, [change])):
        temp_file = tmp_path / get_temp_file_name(change, run_id)
        temp_file.write_bytes(b"half")
        assert clean_up_killed_runs() == ()
        with pytest.raises(ConfigError, match="still in progress"):
            undo_redirect(journal_path)
        assert temp_file.exists()


@pytest.mark.parametrize(
    "event, written_count, state",
    [
        ("ended", 3, "complete"),
        ("ended", 2, "incomplete"),
        ("ended", 1, "incomplete"),
        ("interrupted", 2, "interrupted"),
        ("undoing", 0, "partly undone"),
        ("undone", 2, "partly undone"),
        ("undone", 3, "undone"),
    ],
)
def test_listed_state_and_counts_follow_last_journal_event(tmp_path, event, written_count, state):
    for number in range(3):
        write_ini(tmp_path, f"{number}.ini")
    journal = Path(apply_redirect(tmp_path).journal)
    # Keep the header, the three changes and one outcome, as if the disk had been full after that.
    lines = journal.read_text().splitlines()[:5]
    lines.append(json.dumps({"event": event, "written": written_count, "files": 3, "unsure": []}))
    journal.write_text("\n".join(lines) + "\n")

    (run,) = list_runs()

    assert run.state == state
    assert run.written == written_count
    assert run.files == 3


def test_runs_are_listed_newest_first(tmp_path):
    """Runs are sorted by the file names of their journals, which start with the date."""
    for year in (2021, 2022, 2020):
        plan = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD)
        plan.apply(journal=get_journal_directory() / f"{year}.jsonl")
    assert [Path(run.journal).stem for run in list_runs()] == ["2022", "2021", "2020"]


def test_cleanup_counts_files_that_killed_undo_had_restored(tmp_path):
    journal = new_journal_path("ab")
    paths = [write_ini(tmp_path, f"{number}.ini") for number in range(3)]
    for servername in ("1@first", "1@second"):
        plan_redirect(paths, to=servername).apply(journal=journal)
    # Simulate a kill after one restored file, by discarding the end record that close() writes.
    UndoJournal.reopen(journal, file_count=3).close()
    *lines, _ = Path(journal).read_bytes().splitlines(keepends=True)
    Path(journal).write_bytes(b"".join(lines))
    paths[0].write_bytes(OLD_INI.encode())

    (run,) = clean_up_killed_runs()

    assert run.state == "partly undone"
    assert run.written == 1
    assert run.files == 3
    assert len(undo_redirect(journal).of(Status.CHANGED)) == 2


def test_second_cleanup_removes_temp_files_of_all_timed_out_changes(tmp_path, monkeypatch):
    """If the cleanup of a killed run times out, the next cleanup must finish the job."""
    for number in range(3):
        write_ini(tmp_path, f"{number}.ini")
    simulate_killed_run(tmp_path, tmp_path / "journal", written=2)
    timeout = FileOutcome(path="x", status=Status.FAILED, why=Why.SILENT)
    with monkeypatch.context() as patch:
        patch.setattr(run_history, "clean_up_killed_change", lambda *_: timeout)
        clean_up_killed_runs()

    clean_up_killed_runs()

    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.written, run.files) for run in list_runs()] == [(2, 3)]


@pytest.mark.parametrize("name", ["missing", "a\0b"])
def test_cleanup_ignores_pointer_to_missing_or_invalid_journal_path(tmp_path, name):
    write_ini(get_journal_directory(), "run.path", text=bytes(tmp_path / name))
    assert clean_up_killed_runs() == ()


@pytest.mark.parametrize("restored_count", [0, 1, 3])
def test_listed_undo_excludes_files_that_were_already_restored(tmp_path, restored_count):
    paths = [write_ini(tmp_path, f"{number}.ini") for number in range(4)]
    journal = apply_redirect(*paths).journal
    for path in paths[:restored_count]:
        path.write_bytes(OLD_INI.encode())
    undo_redirect(journal)
    assert [(run.state, run.files) for run in list_runs()] == [("undone", 4 - restored_count)]
