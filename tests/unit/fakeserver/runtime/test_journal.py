"""The journal of a triad: written by several processes, and merged."""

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
def recorder(tmp_path: Path) -> Iterator[NodeLogWriter]:
    """A recorder in the second second of 2026."""
    writing = NodeLogWriter(tmp_path / "primary", wall_s=lambda: 1_767_225_601.25)
    yield writing
    writing.close()


@needs_posix("tzset")
def test_the_debug_log_has_times_and_now_and_then_the_date(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """T14: in local time, as tools for FLEXnet's logs expect it."""
    monkeypatch.setenv("TZ", "EST+5")
    time.tzset()
    hours = iter([0.5, 0.5, 4.75, 5.25, 6.2, 7.3])
    recorder = NodeLogWriter(
        tmp_path / "primary", wall_s=lambda: 1_767_225_600 + 3600 * next(hours)
    )
    try:
        for text in "abcdef":
            recorder.debug(text)
        recorder.flush()
    finally:
        recorder.close()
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


def test_a_line_of_the_report_log_has_the_date_and_the_common_clock(
    recorder: NodeLogWriter, tmp_path: Path
) -> None:
    """T14: the same, for programs."""
    recorder.report({"event": "OUT", "holder": {"user": "ann"}}, 1.25)
    recorder.flush()
    (line,) = read_report(tmp_path / "primary")
    assert line == {
        "at": "2026-01-01T00:00:01.250000Z",
        "at_s": 1.25,
        "event": "OUT",
        "holder": {"user": "ann"},
    }
    assert (tmp_path / "primary" / "report.jsonl").read_text(encoding="utf-8").count("\n") == 1


def test_the_parts_of_a_journal_are_merged_by_the_clock(
    recorder: NodeLogWriter, tmp_path: Path
) -> None:
    """Api, the fake triad: `journal`, all events in order."""
    recorder.write_journal("elected", {"term": 2}, 3.0)
    recorder.write_journal("serving", {}, 5.0)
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


def test_an_incomplete_line_is_not_read_yet(recorder: NodeLogWriter, tmp_path: Path) -> None:
    """The files grow while they are read."""
    recorder.write_journal("elected", {}, 3.0)
    with (tmp_path / "primary" / "journal.jsonl").open("a", encoding="utf-8") as file:
        file.write('{"at_s": 4.0, "na')
    assert [entry.name for entry in read_entries(tmp_path / "primary", node="primary")] == [
        "elected"
    ]


def test_a_node_that_never_ran_has_an_empty_journal(tmp_path: Path) -> None:
    """Api, the fake triad: `start` may leave a node out."""
    assert read_log_lines(tmp_path / "tertiary") == ()
    assert read_report(tmp_path / "tertiary") == ()
    assert read_entries(tmp_path / "tertiary", node="tertiary") == []
