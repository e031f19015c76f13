"""Runs over a fleet: interruptions, and reports that are read again."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from palclient.cli.redirect.path_lists import read_path_list
from palclient.errors import ConfigError
from palclient.redirect.plan import plan_redirect
from palclient.redirect.results import RedirectInterrupted, Status


@pytest.fixture(autouse=True)
def no_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip disk flushes, for speed."""
    monkeypatch.setattr(os, "fsync", lambda _: None)


def write_client_files(directory: Path, count: int) -> None:
    """Write one INI file per client directory. Every seventh has no SERVERNAME."""
    for number in range(count):
        path = directory / "pcs" / f"pc{number}" / "x.ini"
        path.parent.mkdir(parents=True)
        path.write_text("[A]\nSERVERNAME=1@old\n" if number % 7 else "[A]\n")


def test_interrupted_report_marks_exactly_written_files_as_changed(tmp_path: Path) -> None:
    """This includes files that a worker wrote but had not reported yet when Ctrl-C arrived."""

    def interrupt(completed: int, _: int) -> None:
        if completed == 40:
            raise KeyboardInterrupt

    write_client_files(tmp_path, 70)
    with pytest.raises(RedirectInterrupted) as exc_info:
        plan_redirect(tmp_path, to="1@new").apply(journal=tmp_path / "j", on_progress=interrupt)

    outcomes = exc_info.value.report.outcomes
    reported = [(outcome.path, outcome.status is Status.CHANGED) for outcome in outcomes]
    on_disk = [(str(path), "new" in path.read_text()) for path in tmp_path.rglob("*.ini")]
    assert reported == sorted(on_disk)


def test_truncated_or_concatenated_json_report_is_rejected(tmp_path: Path) -> None:
    """Reading only part of a report would drop failed files from the retry."""
    text = '{"files": [{"path": "a", "status": "failed", "why": ""}], "diff": "\\n"}'
    for broken in (text * 2, "{}", *(text[:end] for end in range(len(text)))):
        (tmp_path / "report").write_text(broken)
        with pytest.raises(ConfigError, match="not a report"):
            read_path_list(str(tmp_path / "report"), only_failed=True)


def test_json_report_error_gives_line_of_invalid_entry(tmp_path):
    # The brace in the path and the text of the note must not be mistaken for JSON structure.
    rows = [{"path": "a{", "status": "failed"}, {"path": "b", "status": "lost"}]
    (tmp_path / "report").write_text(json.dumps({"notes": ['"files": ['], "files": rows}, indent=2))
    # The second entry starts on line 10.
    with pytest.raises(ConfigError, match="line 10: unknown status 'lost'"):
        read_path_list(str(tmp_path / "report"))
