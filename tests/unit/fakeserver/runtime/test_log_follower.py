"""Tailing journals and logs while they grow."""

from __future__ import annotations

from pathlib import Path

from fakeserver.runtime.journal import Entry, NodeLogWriter
from fakeserver.runtime.log_follower import MAX_READ_BYTES, FileTailer, LogFollower


def test_tailer_returns_each_complete_line_once(tmp_path: Path) -> None:
    path = tmp_path / "log"
    tailer = FileTailer(path)
    assert tailer.new_lines() == []

    path.write_bytes(b"one\ntw")
    assert tailer.new_lines() == ["one"]
    assert tailer.new_lines() == []

    path.write_bytes(b"one\ntwo\n\nfour\n")
    assert tailer.new_lines() == ["two", "", "four"]
    assert tailer.new_lines() == []


def test_tailer_skips_to_latest_complete_lines_of_large_file(tmp_path: Path) -> None:
    path = tmp_path / "log"
    tailer = FileTailer(path)
    # Each line has 12 bytes, so the file is twice the read limit.
    lines = [f"line {number:06}" for number in range(MAX_READ_BYTES // 6)]
    path.write_text("\n".join(lines) + "\n", encoding="ascii", newline="")
    tail = tailer.new_lines()
    assert 0 < len(tail) * 12 <= MAX_READ_BYTES
    assert tail == lines[-len(tail) :]
    assert tailer.new_lines() == []


def test_follower_merges_entries_since_reset_in_time_order(tmp_path: Path) -> None:
    """Entries come from the node's journal, its report log and the commands sent to the triad."""
    command_entries = [Entry(at_s=2.0, node="primary", name="killed")]
    reset_s = 1.5
    log_writer = NodeLogWriter(tmp_path, wall_s=lambda: 0.0)
    log_writer.write_journal("too early", {}, 1.0)
    log_writer.write_journal("elected", {"term": 2}, 3.0)
    holder = {"user": "ann", "host": "pc7"}
    event = {"event": "IN", "feature": "RISK", "holder": holder, "reason": "EXPIRED"}
    log_writer.report(event, 2.5)
    log_writer.report({"event": "CONNECTED", "master": "primary"}, 2.6)
    log_writer.flush()

    follower = LogFollower({"primary": tmp_path}, command_entries, lambda: reset_s)
    assert [(entry.at_s, entry.name, entry.facts) for entry in follower.new_entries()] == [
        (2.0, "killed", {}),
        (2.5, "log", {"text": "IN: RISK ann@pc7 (EXPIRED)"}),
        (2.6, "log", {"text": "CONNECTED, master is the primary"}),
        (3.0, "elected", {"term": 2}),
    ]
    log_writer.close()

    # New commands are still picked up after the list has been cleared.
    command_entries.clear()
    assert follower.new_entries() == []
    command_entries.append(Entry(at_s=4.0, node="primary", name="paused"))
    assert [entry.name for entry in follower.new_entries()] == ["paused"]
