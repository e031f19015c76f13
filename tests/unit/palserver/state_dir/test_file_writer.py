"""A single server's log, history and clock state are written late when its disk stalls."""

import asyncio
import os
import threading
from contextlib import closing, contextmanager
from unittest.mock import Mock, patch

import pytest

from palserver.history.denials import CountedEvent
from palserver.history.file import read_rows
from palserver.history.recorder import UsageRecorder
from palserver.model.clock_trust import ClockJumpMonitor
from palserver.state_dir import file_writer, stderr_writer
from palserver.state_dir.debug_log import DebugLog
from palserver.state_dir.file_writer import ThreadedFileWriter

LONG_WAIT_S = 60


@pytest.fixture(autouse=True)
def _wait_for_busy_machine(monkeypatch):
    monkeypatch.setattr(file_writer, "MAX_WAIT_S", LONG_WAIT_S)


@pytest.fixture
def writer():
    with closing(ThreadedFileWriter()) as writer:
        yield writer


@contextmanager
def stalled(writer):
    """Make the writer's thread hang in a write."""
    disk_responds = threading.Event()
    with patch.object(file_writer, "MAX_WAIT_S", 0):
        writer.submit(lambda: disk_responds.wait(LONG_WAIT_S))
    try:
        yield
    finally:
        disk_responds.set()


def test_write_to_healthy_disk_finishes_before_submit_returns(writer):
    threads = []
    writer.submit(lambda: threads.append(threading.current_thread()))
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()


def test_writes_behind_stalled_one_do_not_wait_and_keep_their_order(writer):
    written = []
    with stalled(writer):
        for number in range(3):
            writer.submit(lambda number=number: written.append(number))
        assert writer.is_behind
        assert written == []
    asyncio.run(writer.catch_up(LONG_WAIT_S))
    assert not writer.is_behind
    assert written == [0, 1, 2]


def test_failing_write_does_not_stop_later_ones(writer):
    writer.submit(Mock(side_effect=RuntimeError))
    writer.submit(write := Mock())
    write.assert_called_once()


def test_write_can_submit_another_without_waiting_for_itself(writer):
    nested_write = Mock()
    writer.submit(lambda: writer.submit(nested_write))
    assert not writer.is_behind
    writer.close()
    nested_write.assert_called_once()


def test_log_backlog_is_bounded_and_written_at_shutdown(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(file_writer, "MAX_BACKLOG", 3)
    debug_log = DebugLog(tmp_path, "acme", use_thread=True)
    with debug_log.installed(), stalled(debug_log.file_writer):
        for number in range(5):
            debug_log.reopen()
            debug_log.write([f"line {number}"])
        assert (tmp_path / "debug.log").read_text() == ""
        assert "line 4" in capsys.readouterr().err
    lines = (tmp_path / "debug.log").read_text().splitlines()[1:]
    assert [line.partition("(acme) ")[2] for line in lines] == [
        "line 0",
        "line 1",
        "WARNING: 3 lines were omitted because the disk was too slow.",
    ]


def test_stderr_file_is_written_in_thread_and_completely_at_shutdown(tmp_path, monkeypatch):
    monkeypatch.setattr(stderr_writer, "CLOSE_TIMEOUT_S", 0)
    disk_responds = threading.Event()
    write = stderr_writer._write

    def write_late(stream, text):
        disk_responds.wait(LONG_WAIT_S)
        write(stream, text)

    monkeypatch.setattr(stderr_writer, "_write", write_late)
    with (tmp_path / "stderr").open("w") as stream:
        monkeypatch.setattr("sys.stderr", stream)
        with DebugLog(tmp_path, "acme", use_thread=True).installed() as debug_log:
            debug_log.write(["line"])
            stream.flush()
            assert os.fstat(stream.fileno()).st_size == 0
            threading.Timer(0.01, disk_responds.set).start()
        assert "line" in (tmp_path / "stderr").read_text()


@pytest.mark.parametrize("finish", ["sync", "close"])
def test_history_is_held_back_during_stall_and_counted_once(writer, tmp_path, monkeypatch, finish):
    monitor = ClockJumpMonitor(wall_s=1_900_000_000.0, elapsed_s=0.0)
    recorder = UsageRecorder(tmp_path, monitor, lambda: False, writer)
    with stalled(writer), patch("palserver.history.recorder.SYNC_TIMEOUT_S", 0):
        monkeypatch.setattr(file_writer, "MAX_BACKLOG", 2)
        for _ in range(3):
            recorder.record((), [CountedEvent("OUT", "F", user=None)])
            assert asyncio.run(recorder.sync()) is False
        assert not writer.is_full
    if finish == "sync":
        assert asyncio.run(recorder.sync()) is True
        assert sum(row.checkouts for row in read_rows(tmp_path)) == 3
    recorder.close()
    writer.close()
    assert sum(row.checkouts for row in read_rows(tmp_path)) == 3
