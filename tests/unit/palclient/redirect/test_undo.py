"""Undoing a redirect from its journal."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from palclient.redirect.apply import get_temp_file_name
from palclient.redirect.plan import plan_redirect, plan_undo, undo_redirect
from palclient.redirect.results import Status, Why
from tests.support.redirect_api import (
    NEW_TRIAD,
    OLD_INI,
    OLD_TRIAD,
    apply_redirect,
    single_outcome,
    write_ini,
)


def test_undo_keeps_created_file_that_was_edited_since(
    tmp_path: Path,
) -> None:
    path = tmp_path / "new.ini"
    journal = apply_redirect(path, add="License").journal or ""
    plan = plan_undo(journal)
    content = path.read_bytes() + b"; mine"
    path.write_bytes(content)

    # The edit is detected whether the undo was planned before or after it.
    assert single_outcome(plan.apply()).why is Why.CHANGED_SINCE
    assert path.read_bytes() == content
    assert [outcome.why for outcome in plan_undo(journal).outcomes] == [Why.CHANGED_SINCE]


def test_undo_restores_intact_file_and_reports_edited_or_deleted(tmp_path: Path) -> None:
    intact, edited, deleted = (write_ini(tmp_path, name) for name in ("a.ini", "b.ini", "c.ini"))
    report = apply_redirect(intact, edited, deleted)
    edited.write_bytes(edited.read_bytes() + b"\r\n; mine")
    deleted.unlink()

    undo_report = undo_redirect(report.journal or "")
    assert [(outcome.status, outcome.why) for outcome in undo_report.outcomes] == [
        (Status.CHANGED, None),
        (Status.SKIPPED, Why.CHANGED_SINCE),
        (Status.FAILED, Why.SYSTEM),
    ]
    assert intact.read_bytes() == OLD_INI.encode()
    assert edited.read_bytes().endswith(b"; mine")

    second_undo = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in second_undo.outcomes] == [
        Status.RIGHT,
        Status.SKIPPED,
        Status.FAILED,
    ]


def test_plan_undo_shows_reverse_diff_without_writing(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    journal = apply_redirect(path).journal or ""
    plan = plan_undo(journal)
    assert f"-SERVERNAME = {NEW_TRIAD} \n+SERVERNAME = {OLD_TRIAD} \n" in plan.diff()
    assert NEW_TRIAD.encode() in path.read_bytes()


def test_undo_of_killed_run_restores_files_and_removes_temp_files(tmp_path: Path) -> None:
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    report = apply_redirect(tmp_path)
    journal = Path(report.journal or "")

    # Simulate a kill: the journal has its header, the four changes and half an outcome, 2.ini was
    # not written yet, and temporary files remain.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:5]) + b'{"n": 0, "beca')
    run_id = json.loads(lines[0])["run"]
    (tmp_path / "2.ini").write_bytes(OLD_INI.encode())
    temp_files = []
    plan = plan_undo(journal)
    for change in plan.changes:
        temp_files.append(tmp_path / get_temp_file_name(change, run_id))
        temp_files[-1].write_bytes(b"half")

    undo_report = plan.apply(on_progress=lambda *_: None)

    assert [outcome.status for outcome in undo_report.outcomes] == [
        Status.CHANGED,
        Status.CHANGED,
        Status.RIGHT,
        Status.CHANGED,
    ]
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}
    assert not any(path.exists() for path in temp_files)
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


def test_undo_reverts_all_runs_that_share_journal(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    created_file = tmp_path / "added.ini"
    journal = tmp_path / "journal"
    plan_redirect([path, created_file], to="27000@typo", add="License").apply(journal=journal)
    for servername in (NEW_TRIAD, "27000@single"):
        plan_redirect([path, created_file], to=servername).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, "27000@single").encode()

    plan = plan_undo(journal)
    assert f"-SERVERNAME = 27000@single \n+SERVERNAME = {OLD_TRIAD} \n" in plan.diff()
    assert [outcome.status for outcome in plan.apply().outcomes] == [Status.CHANGED] * 2
    assert path.read_bytes() == OLD_INI.encode()
    assert created_file.exists() is False
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


def test_undo_restores_file_whose_outcome_was_not_recorded(tmp_path: Path) -> None:
    """An outcome record is lost if the disk is briefly full."""
    write_ini(tmp_path)
    journal = Path(apply_redirect(tmp_path).journal or "")
    lines = journal.read_bytes().splitlines(keepends=True)
    # Only outcome records have a "became" field.
    journal.write_bytes(b"".join(line for line in lines if b"became" not in line))
    assert single_outcome(undo_redirect(journal)).status is Status.CHANGED


@pytest.mark.parametrize("splice", [[0, "", "AAAA"], [9, "MQ==", "Mg=="], [10_000, "MQ==", "Mg=="]])
def test_undo_with_tampered_journal_leaves_file_unchanged(
    tmp_path: Path, splice: list[object]
) -> None:
    """The restored content must match the original file's digest."""
    path = write_ini(tmp_path)
    journal = Path(apply_redirect(path).journal or "")
    records = [json.loads(line) for line in journal.read_text().splitlines()]
    # Replace the recorded byte edit: [offset, old bytes, new bytes], with the bytes in base64.
    records[1]["splices"] = [splice]
    journal.write_text("".join(f"{json.dumps(line)}\n" for line in records))

    assert single_outcome(undo_redirect(journal)).why is Why.CHANGED_SINCE
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()


def test_undo_of_several_runs_reports_latest_and_original_values(tmp_path):
    path = write_ini(tmp_path)
    for servername in ("1@first", "1@second", "1@third"):
        plan_redirect(path, to=servername).apply(journal=tmp_path / "journal")
    outcome = single_outcome(undo_redirect(tmp_path / "journal"))
    assert outcome.old == "1@third"
    assert outcome.new == OLD_TRIAD


@pytest.mark.parametrize("first, second", [("1@a", "1@bb"), ("1@bb", "1@a")])
def test_undo_restores_file_that_was_reverted_to_result_of_first_run(tmp_path, first, second):
    path = write_ini(tmp_path)
    for servername in (first, second):
        plan_redirect(path, to=servername).apply(journal=tmp_path / "journal")
    write_ini(tmp_path, text=OLD_INI.replace(OLD_TRIAD, first))
    undo_redirect(tmp_path / "journal")
    assert path.read_bytes() == OLD_INI.encode()


@pytest.mark.parametrize("original, edited", [("1@a", "1@b"), ("1@b", "1@a")])
def test_undo_skips_file_whose_servername_was_edited_between_runs(tmp_path, original, edited):
    for servername in (original, edited):
        path = write_ini(tmp_path, text=f"[A]\nSERVERNAME={servername}")
        plan_redirect(path, to=NEW_TRIAD).apply(journal=tmp_path / "journal")
    (outcome,) = plan_undo(tmp_path / "journal").outcomes
    assert outcome.why is Why.CHANGED_SINCE


def test_undo_removes_temp_file_even_if_nothing_needs_restoring(tmp_path):
    plan = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD)
    journal = plan.apply().journal
    # The file already has its old content again, but a temporary file of the run remains.
    write_ini(tmp_path, text=OLD_INI)
    temp_file = write_ini(tmp_path, get_temp_file_name(plan.changes[0], plan.run))
    undo_redirect(journal)
    assert not temp_file.exists()


def test_planned_undo_succeeds_even_if_journal_has_been_deleted(tmp_path):
    journal = Path(apply_redirect(write_ini(tmp_path)).journal)
    plan = plan_undo(journal)
    journal.unlink()
    assert single_outcome(plan.apply()).status is Status.CHANGED
