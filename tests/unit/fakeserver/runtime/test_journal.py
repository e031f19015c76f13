"""Writing each node's logs, and merging the journals of a triad."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver.runtime.journal import (
    Entry,
    NodeLogWriter,
    merge_journals,
    read_entries,
    read_log_lines,
    read_report,
)
from tests.support.systems import needs_posix


@pytest.fixture
def log_writer(tmp_path: Path) -> Iterator[NodeLogWriter]:
    """The primary's log writer, with its wall clock fixed at 2026-01-01 00:00:01.25 UTC."""
    writer = NodeLogWriter(tmp_path / "primary", wall_s=lambda: 1_767_225_601.25)
    yield writer
    writer.close()


@needs_posix("tzset")
def test_debug_log_uses_local_time_and_periodic_date_lines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tools that parse FLEXnet logs expect this format."""
    monkeypatch.setenv("TZ", "EST+5")
    time.tzset()
    # The time of each message, in hours after 2026-01-01 00:00 UTC.
    hours = iter([0.5, 0.5, 4.75, 5.25, 6.2, 7.3])
    log_writer = NodeLogWriter(
        tmp_path / "primary", wall_s=lambda: 1_767_225_600 + 3600 * next(hours)
    )
    try:
        for text in "abcdef":
            log_writer.debug(text)
        log_writer.flush()
    finally:
        log_writer.close()
        monkeypatch.undo()
        time.tzset()

    assert read_log_lines(tmp_path / "primary") == (
        "19:30:00 (palisade) TIMESTAMP 12/31/2025",
        "19:30:00 (palisade) a",
        "19:30:00 (palisade) b",
        "23:45:00 (palisade) TIMESTAMP 12/31/2025",  # after an hour of silence
        "23:45:00 (palisade) c",
        "00:15:00 (palisade) TIMESTAMP 1/1/2026",  # a new day
        "00:15:00 (palisade) d",
        "01:12:00 (palisade) e",
        "02:18:00 (palisade) TIMESTAMP 1/1/2026",
        "02:18:00 (palisade) f",
    )


def test_report_line_has_wall_clock_and_monotonic_time(
    log_writer: NodeLogWriter, tmp_path: Path
) -> None:
    log_writer.report({"event": "OUT", "holder": {"user": "ann"}}, 1.25)
    log_writer.flush()
    (line,) = read_report(tmp_path / "primary")
    assert line == {
        # The fixture's wall clock is fixed at this time.
        "at": "2026-01-01T00:00:01.250000Z",
        "at_s": 1.25,
        "event": "OUT",
        "holder": {"user": "ann"},
    }
    assert (tmp_path / "primary" / "report.jsonl").read_text(encoding="utf-8").count("\n") == 1


def test_journals_are_merged_in_time_order(log_writer: NodeLogWriter, tmp_path: Path) -> None:
    log_writer.write_journal("elected", {"term": 2}, 3.0)
    log_writer.write_journal("serving", {}, 5.0)
    killed = Entry(at_s=4.0, node="primary", name="killed")
    journal = merge_journals([read_entries(tmp_path / "primary", node="secondary"), [killed]])

    assert [entry.name for entry in journal] == ["elected", "killed", "serving"]
    assert journal.named("elected") == (
        Entry(at_s=3.0, node="secondary", name="elected", facts={"term": 2}),
    )
    assert (
        str(journal)
        == "3.000000 secondary elected term=2\n4.000000 primary   killed\n5.000000 secondary"
        " serving"
    )
    assert len(journal) == 3


def test_partly_written_journal_line_is_skipped(log_writer: NodeLogWriter, tmp_path: Path) -> None:
    log_writer.write_journal("elected", {}, 3.0)
    with (tmp_path / "primary" / "journal.jsonl").open("a", encoding="utf-8") as file:
        file.write('{"at_s": 4.0, "na')
    assert [entry.name for entry in read_entries(tmp_path / "primary", node="primary")] == [
        "elected"
    ]


def test_missing_log_files_are_read_as_empty(tmp_path: Path) -> None:
    """A node that was never started has no files."""
    assert read_log_lines(tmp_path / "tertiary") == ()
    assert read_report(tmp_path / "tertiary") == ()
    assert read_entries(tmp_path / "tertiary", node="tertiary") == []
