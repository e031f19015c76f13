"""Writing a planned change: concurrent edits, ownership, hard links and modification times."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from palclient.redirect.apply import (
    apply_change,
    check_readable,
    clean_up_killed_change,
    get_temp_file_name,
    predict_outcome,
)
from palclient.redirect.plan import plan_redirect, plan_undo, undo_redirect
from palclient.redirect.results import Status, Why
from tests.support.privileges import NOBODY, as_nobody, change_owner, unprivileged_directory
from tests.support.redirect_api import (
    NEW_TRIAD,
    OLD_INI,
    OLD_TRIAD,
    apply_redirect,
    plan_change,
    single_outcome,
    write_ini,
)
from tests.support.systems import needs_posix


def journal_group_id(directory: Path) -> int:
    """Return the journal's group, which is the default group of the user who ran the redirect."""
    return (directory / "journal").stat().st_gid


def test_file_edited_after_planning_is_not_overwritten(tmp_path: Path) -> None:
    edited_file = write_ini(tmp_path, "changed.ini")
    deleted_file = write_ini(tmp_path, "gone.ini")
    intact_file = write_ini(tmp_path, "fine.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    edited_file.write_text("[License]\nSERVERNAME=27000@somebody\n")
    deleted_file.unlink()

    report = plan.apply()

    # The outcomes are sorted by file name.
    assert [outcome.status for outcome in report.outcomes] == [
        Status.SKIPPED,
        Status.CHANGED,
        Status.FAILED,
    ]
    assert report.outcomes[0].why is Why.CHANGED_SINCE
    assert not report.is_complete
    assert edited_file.read_text() == "[License]\nSERVERNAME=27000@somebody\n"
    assert intact_file.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()

    undo_redirect(report.journal or "")
    assert edited_file.read_text() == "[License]\nSERVERNAME=27000@somebody\n"


@pytest.mark.parametrize(
    "edited_content, edited_mtime",
    [(b"mine", 10**9), (OLD_INI.replace("other=1", "other=2").encode(), 10**9 + 2)],
)
def test_file_edited_just_before_rename_is_not_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, edited_content: bytes, edited_mtime: int
) -> None:
    """Another application saves the file while its replacement is being flushed.

    The edit must be detected even if it changes only the size, or only the modification time.
    """
    path = write_ini(tmp_path)
    os.utime(path, (10**9, 10**9))
    plan = plan_redirect(path, to=NEW_TRIAD)
    real_fsync = os.fsync

    def fsync_then_edit(descriptor: int) -> None:
        real_fsync(descriptor)
        # the temporary file exists, so this is not the journal
        if list(tmp_path.glob(".palclient-*")):
            path.write_bytes(edited_content)
            os.utime(path, (edited_mtime, edited_mtime))

    monkeypatch.setattr(os, "fsync", fsync_then_edit)
    assert single_outcome(plan.apply(journal=tmp_path / "journal")).why is Why.CHANGED_SINCE
    assert path.read_bytes() == edited_content
    assert sorted(child.name for child in tmp_path.iterdir()) == ["journal", "x.ini"]


def test_file_is_not_replaced_after_timeout(tmp_path: Path) -> None:
    """After a timeout, ``is_wanted`` returns False and the file has been reported as unchanged."""
    path = write_ini(tmp_path)
    (change,) = plan_redirect(path, to=NEW_TRIAD).changes
    outcome = apply_change(change, run_id="run", is_wanted=lambda: False)
    assert outcome.status == Status.FAILED
    assert path.read_bytes() == OLD_INI.encode()


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_file_whose_ownership_cannot_be_preserved_warns_then_fails() -> None:
    """The user "nobody" can write all these files, but cannot chown to root or to group 4711."""
    with unprivileged_directory() as directory:
        for name, user, group in (
            ("own.ini", NOBODY, 0),
            ("other.ini", 0, 0),
            ("group.ini", NOBODY, 4711),
            ("shared/group.ini", NOBODY, 4711),
        ):
            path = write_ini(directory, name)
            path.chmod(0o666)
            change_owner(path, user, group)
        # New files in this setgid directory inherit group 4711, so they need no chown.
        change_owner(directory / "shared", NOBODY, 4711)
        (directory / "shared").chmod(0o2777)

        with as_nobody():
            plan = plan_redirect(directory, to=NEW_TRIAD)
            warnings = {
                Path(outcome.path).relative_to(directory).as_posix(): outcome.warnings[0].message
                for outcome in plan.foreseen()
                if outcome.warnings
            }
            assert list(warnings) == ["group.ini", "other.ini"]
            assert "probably cannot preserve its owner and group (0:0)" in warnings["other.ini"]
            report = plan.apply(journal=directory / "journal")
            undo_plan = plan_undo(directory / "journal")

        failed = report.of(Status.FAILED)
        assert [(Path(outcome.path).name, outcome.reason) for outcome in failed] == [
            ("group.ini", "its group (4711) cannot be preserved, and changing it is not allowed"),
            ("other.ini", "this user cannot preserve its owner and group (0:0)"),
        ]
        assert not any(outcome.warnings for outcome in report.of(Status.CHANGED))
        assert not any(outcome.warnings for outcome in undo_plan.foreseen())


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_allow_group_change_permits_new_group_but_not_new_owner() -> None:
    """The user "nobody" can write both files, but cannot chown to root or to group 4711."""
    with unprivileged_directory() as directory:
        for name, user in (("own.ini", NOBODY), ("other.ini", 0)):
            write_ini(directory, name).chmod(0o666)
            change_owner(directory / name, user, 4711)

        with as_nobody():
            plan = plan_redirect(directory, to=NEW_TRIAD, allow_group_change=True)
            # The preview warns about root's other.ini, but not about own.ini.
            assert [bool(outcome.warnings) for outcome in plan.foreseen()] == [True, False]
            root_outcome, nobody_outcome = plan.apply(journal=directory / "journal").outcomes

        assert root_outcome.status == Status.FAILED
        assert nobody_outcome.status == Status.CHANGED
        assert (
            nobody_outcome.warnings[0].message
            == f"Its group is now {journal_group_id(directory)}, not 4711."
        )
        assert (directory / "own.ini").stat().st_uid == NOBODY


@needs_posix("symbolic links and modes")
def test_hard_link_keeps_old_content_and_causes_warning(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    (tmp_path / "other.txt").hardlink_to(path)
    plan = plan_redirect(path, to=NEW_TRIAD)
    message = "The file has another hard link, which will keep the old content."
    assert [warning.message for warning in plan.foreseen()[0].warnings] == [message]
    assert [warning.message for warning in single_outcome(plan.apply()).warnings] == [message]
    assert (tmp_path / "other.txt").read_bytes() == OLD_INI.encode()


def test_preserve_mtime_applies_to_redirect_and_undo(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    os.utime(path, ns=(10**18, 10**18))

    report = apply_redirect(path, preserve_mtime=True)
    assert path.stat().st_mtime_ns == 10**18
    assert NEW_TRIAD in path.read_text()

    plan_undo(report.journal or "", preserve_mtime=True).apply()
    assert path.stat().st_mtime_ns == 10**18
    assert path.read_bytes() == OLD_INI.encode()

    apply_redirect(path)
    assert path.stat().st_mtime_ns != 10**18


def test_file_created_after_planning_is_not_overwritten(tmp_path):
    plan = plan_redirect(tmp_path / "new.ini", to=NEW_TRIAD, add="License")
    path = write_ini(tmp_path, "new.ini", text="mine")
    outcome = single_outcome(plan.apply())
    assert outcome.why is Why.CHANGED_SINCE
    assert "created" in outcome.reason
    assert path.read_text() == "mine"


@pytest.mark.parametrize("host", ["aaa", "bbb", "ccc", "ddd", "eee"])
def test_value_edited_to_same_length_after_planning_is_not_overwritten(tmp_path, host):
    """The planned byte edit still fits, so only the old content's digest reveals the edit."""
    plan = plan_redirect(write_ini(tmp_path, text="[A]\nSERVERNAME=old"), to=NEW_TRIAD)
    write_ini(tmp_path, text=f"[A]\nSERVERNAME={host}")
    assert single_outcome(plan.apply()).why is Why.CHANGED_SINCE


@pytest.mark.parametrize("links, expected_text", [(3, " 2 other"), (4, " 3 other")])
def test_hard_link_warning_counts_only_other_links(tmp_path, links, expected_text):
    change = replace(plan_change(write_ini(tmp_path)), links=links)
    (warning,) = predict_outcome(change).warnings
    assert expected_text in warning.message


def test_preview_warns_about_change_that_is_likely_to_fail(tmp_path):
    change = replace(plan_change(write_ini(tmp_path)), doubt="root owns it")
    (warning,) = predict_outcome(change).warnings
    assert "root owns it" in warning.message


@needs_posix("modes")
@pytest.mark.parametrize("mode, names_group", [(0o600, False), (0o640, True), (0o621, False)])
def test_warning_about_private_file_names_mode_and_readers(tmp_path, mode, names_group):
    path = write_ini(tmp_path)
    path.chmod(mode)
    (warning,) = check_readable(str(path))
    assert f"{mode:04o}" in warning.message
    assert ("group" in warning.message) is names_group
    assert warning.line == 1
    assert warning.column == 1


@pytest.mark.parametrize(
    "servername, was_written",
    [(NEW_TRIAD, True), (OLD_TRIAD, False), *((host, None) for host in "abcdef")],
)
def test_cleanup_detects_from_content_whether_change_was_written(tmp_path, servername, was_written):
    """The result is None if the file has neither the old nor the new content."""
    change = plan_change(write_ini(tmp_path))
    write_ini(tmp_path, text=OLD_INI.replace(OLD_TRIAD, servername))
    assert clean_up_killed_change(change, run_id="ab") is was_written


def test_cleanup_returns_none_for_unreadable_target(tmp_path):
    path = tmp_path / "new.ini"
    change = plan_change(path, add="License")
    path.mkdir()
    assert clean_up_killed_change(change, run_id="ab") is None


def test_temp_file_name_is_stable_across_releases(tmp_path):
    """A later release must find the temporary files of a killed run."""
    change = replace(plan_change(write_ini(tmp_path)), target="abc")
    assert get_temp_file_name(change, run_id="01") == ".palclient-01-ba7816bf8f01.tmp"
