"""Read journals and logs while they grow: each line once, and of many only the latest."""

from __future__ import annotations

from pathlib import Path

from fakeserver.runtime.journal import Entry, NodeLogWriter
from fakeserver.runtime.log_follower import MAX_READ_BYTES, FileTailer, LogFollower


def test_only_new_and_complete_lines_are_read(tmp_path: Path) -> None:
    """A writer may be in the middle of a line."""
    path = tmp_path / "log"
    file = FileTailer(path)
    assert file.new_lines() == []
    path.write_bytes(b"one\ntw")
    assert [file.new_lines(), file.new_lines()] == [["one"], []]
    path.write_bytes(b"one\ntwo\n\nfour\n")
    assert [file.new_lines(), file.new_lines()] == [["two", "", "four"], []]


def test_of_many_lines_only_the_latest_are_read(tmp_path: Path) -> None:
    """The first one that is read may lack its beginning, and is left out."""
    path = tmp_path / "log"
    file = FileTailer(path)
    lines = [f"line {number:06}" for number in range(MAX_READ_BYTES // 6)]
    path.write_text("\n".join(lines) + "\n", encoding="ascii", newline="")
    read = file.new_lines()
    assert 0 < len(read) * 12 <= MAX_READ_BYTES
    assert read == lines[-len(read) :]
    assert file.new_lines() == []


def test_entries_of_all_sources_come_in_order_and_only_since_the_reset(tmp_path: Path) -> None:
    """Journals, report logs, and what the owner of the triad did."""
    commands = [Entry(at_s=2.0, node="primary", name="killed")]
    reset_s = 1.5
    recorder = NodeLogWriter(tmp_path, wall_s=lambda: 0.0)
    recorder.write_journal("too early", {}, 1.0)
    recorder.write_journal("elected", {"term": 2}, 3.0)
    holder = {"user": "ann", "host": "pc7"}
    event = {"event": "IN", "feature": "RISK", "holder": holder, "reason": "EXPIRED"}
    recorder.report(event, 2.5)
    recorder.report({"event": "CONNECTED", "master": "primary"}, 2.6)
    recorder.flush()
    follower = LogFollower({"primary": tmp_path}, commands, lambda: reset_s)
    assert [(entry.at_s, entry.name, entry.facts) for entry in follower.new_entries()] == [
        (2.0, "killed", {}),
        (2.5, "log", {"text": "IN: RISK ann@pc7 (EXPIRED)"}),
        (2.6, "log", {"text": "CONNECTED, master is the primary"}),
        (3.0, "elected", {"term": 2}),
    ]
    recorder.close()
    commands.clear()
    assert follower.new_entries() == []
    commands.append(Entry(at_s=4.0, node="primary", name="paused"))
    assert [entry.name for entry in follower.new_entries()] == ["paused"]
