"""Removing old lines from the debug log and its rotated copies."""

import errno
import os
import shutil
import stat
from datetime import date, timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from palserver.retention import debug_logs
from palserver.retention.debug_logs import trim_debug_logs
from palserver.state_dir.debug_log import DebugLog
from tests.support.old_names import files_naming, log_section, start_of_day_s
from tests.support.systems import needs_posix
from tests.support.virtual_time import virtual_loop

__all__ = ["virtual_loop"]

FIRST_DAY = date(2020, 3, 10)
OLD_DAY = FIRST_DAY - timedelta(days=1)
OLD = log_section(OLD_DAY, "olduser")
NEW = log_section(FIRST_DAY, "newuser")
FUTURE = log_section(date(2099, 1, 1), "futureuser")
UNDATED = log_section(None, "undateduser")


class LogDirectory:
    """A live log and its rotated copies, by number. The live one is 0."""

    def __init__(self, directory, loop, debug_log):
        self.directory = directory
        self._loop = loop
        self.debug_log = debug_log

    def path(self, number):
        """Return a log's path."""
        return self.directory / (f"debug.log.{number}" if number else "debug.log")

    def write(self, texts):
        """Replace the contents of these logs."""
        for number, text in texts.items():
            self.path(number).write_bytes(text.encode())

    def read(self):
        """Return the contents of the logs that are not empty."""
        paths = {number: self.path(number) for number in range(10)}
        texts = {number: path.read_text("utf-8") for number, path in paths.items() if path.exists()}
        return {number: text for number, text in texts.items() if text}

    def trim(self):
        """Remove the lines before `FIRST_DAY`."""
        self._loop.run(trim_debug_logs(self.debug_log, FIRST_DAY))


@pytest.fixture(params=[False, True], ids=["triad", "single"])
def logs(request, tmp_path, virtual_loop):
    with DebugLog(tmp_path, "acme", use_thread=request.param).installed() as debug_log:
        yield LogDirectory(tmp_path, virtual_loop, debug_log)


@pytest.mark.parametrize(
    "before, after",
    [
        ({0: NEW, 1: OLD + NEW, 9: OLD}, {0: NEW, 1: NEW}),
        ({0: OLD + NEW, 1: OLD}, {1: NEW}),
        ({1: FUTURE + OLD + NEW + OLD}, {1: FUTURE + NEW}),
        ({1: (OLD + NEW).replace("\n", "\r\n")}, {1: NEW}),
        # Lines before the first TIMESTAMP are no newer than the next plausible one.
        ({1: UNDATED + OLD + NEW}, {1: NEW}),
        ({1: UNDATED + FUTURE + OLD}, {1: FUTURE}),
        ({1: UNDATED + NEW}, {1: UNDATED + NEW}),
        # They continue the previous file, unless their hour differs.
        ({0: UNDATED + NEW, 1: OLD}, {1: NEW}),
        ({1: UNDATED + OLD, 2: NEW}, {1: UNDATED, 2: NEW}),
        ({1: UNDATED + NEW, 2: OLD + NEW}, {1: UNDATED + NEW, 2: NEW}),
        ({0: UNDATED, 1: log_section(OLD_DAY, hour=8)}, {0: UNDATED}),
    ],
)
def test_only_expired_sections_are_removed(logs, before, after):
    logs.write(before)
    for _ in range(2):
        logs.trim()
        assert logs.read() == after


def test_file_without_any_date_expires_with_its_modification_time(logs):
    logs.write({1: UNDATED, 3: UNDATED})
    for number, day in {1: FIRST_DAY, 3: OLD_DAY}.items():
        os.utime(logs.path(number), (start_of_day_s(day),) * 2)
    logs.trim()
    assert logs.read() == {1: UNDATED}


def test_user_cannot_imitate_timestamp(logs):
    text = NEW + "09:00:00 (acme) WARNING: 09:00:00 (acme) TIMESTAMP 1/1/2000\n" + UNDATED
    logs.write({1: text})
    logs.trim()
    assert logs.read() == {1: text}


def test_section_larger_than_chunk_is_copied_exactly(logs, monkeypatch):
    monkeypatch.setattr(debug_logs, "CHUNK_BYTES", 7)
    logs.write({1: OLD + NEW + OLD + FUTURE})
    logs.trim()
    assert logs.read() == {1: NEW + FUTURE}


def test_rotated_log_continues_with_timestamp(logs):
    logs.debug_log.write(["first"])
    logs.write({0: OLD})
    logs.trim()
    logs.debug_log.write(["second"])
    first_line, second_line = logs.read()[0].splitlines()
    assert "TIMESTAMP" in first_line
    assert second_line.endswith("second")


def test_lines_after_torn_line_are_kept(tmp_path, virtual_loop):
    (tmp_path / "debug.log").write_text(OLD[:-5])
    with DebugLog(tmp_path, "acme").installed() as debug_log:
        debug_log.write(["newuser"])
        LogDirectory(tmp_path, virtual_loop, debug_log).trim()
    assert files_naming(tmp_path, "newuser")
    assert not files_naming(tmp_path, "oldus")


def test_emptied_log_continues_with_timestamp(logs):
    with patch("time.time", return_value=start_of_day_s(FIRST_DAY)):
        logs.debug_log.write(["first"])
    logs.write({0: ""})
    with patch("time.time", return_value=start_of_day_s(FIRST_DAY) + 5):
        logs.debug_log.write([])
        logs.debug_log.write(["second"])
    assert logs.read()[0] == "00:00:05 (acme) TIMESTAMP 3/10/2020\n00:00:05 (acme) second\n"


def test_logging_continues_after_rotation_on_full_disk(logs):
    """The failed write stays in the stream's buffer, so closing the stream fails too."""
    logs.write({0: OLD})
    error = OSError(errno.ENOSPC, "No space left on device")
    with patch.object(logs.debug_log.stream.buffer.raw, "write", side_effect=error):
        logs.debug_log.write(["lost"])
        logs.trim()
    logs.debug_log.reopen()
    logs.debug_log.write(["newuser"])
    assert list(logs.read()) == [0]
    assert "newuser" in logs.read()[0]


def full_disk(debug_log):
    write = debug_log.stream.write

    def write_partially(text):
        write(text[:12])
        raise OSError(errno.ENOSPC, "No space left on device")

    return patch.object(debug_log.stream, "write", write_partially)


def full_backlog(debug_log):
    return patch.object(type(debug_log.file_writer), "is_full", True)


@pytest.mark.parametrize("fault", [full_disk, full_backlog])
def test_new_lines_are_kept_although_their_timestamp_was_lost(logs, fault):
    with patch("time.time", return_value=start_of_day_s(OLD_DAY)):
        logs.debug_log.write(["olduser"])
    with patch("time.time", return_value=start_of_day_s(FIRST_DAY)):
        with fault(logs.debug_log):
            logs.debug_log.write(["lost"])
        logs.debug_log.write(["newuser"])
        logs.debug_log.write(["lateruser"])
    logs.trim()
    messages = [line.partition("(acme) ")[2] for line in logs.read()[1].splitlines()]
    assert messages == ["TIMESTAMP 3/10/2020", "newuser", "lateruser"]


def test_line_after_failed_write_in_same_hour_is_not_joined_to_torn_one(logs):
    with patch("time.time", return_value=start_of_day_s(FIRST_DAY)):
        logs.debug_log.write(["first"])
        with full_disk(logs.debug_log):
            logs.debug_log.write(["lost"])
        logs.debug_log.write(["second"])
    assert logs.read()[0].splitlines()[-1] == "00:00:00 (acme) second"


def test_rotation_discards_no_newer_line_when_all_ten_files_exist(logs):
    """A clock that is wrong after a boot puts an old section behind newer ones."""
    texts = {number: log_section(FIRST_DAY, f"user{number}") for number in range(9, -1, -1)}
    logs.write(texts | {0: texts[0] + OLD})
    logs.trim()
    assert "".join(reversed(logs.read().values())) == "".join(texts.values())


def test_full_log_is_not_rotated_while_files_are_trimmed(logs, monkeypatch):
    logs.write({1: OLD + NEW})
    logs.debug_log.maxBytes = 1
    copy_kept_lines = debug_logs._copy_kept_lines

    def log_and_copy(*arguments):
        logs.debug_log.write(["during"])
        copy_kept_lines(*arguments)

    monkeypatch.setattr(debug_logs, "_copy_kept_lines", log_and_copy)
    logs.trim()
    logs.debug_log.write(["after"])
    assert logs.read()[2] == NEW
    assert "during" in logs.read()[1]


def test_copy_of_killed_pass_is_deleted(logs):
    (logs.directory / "debug.log.new").write_text(OLD)
    logs.trim()
    assert not files_naming(logs.directory, "olduser")


def test_full_disk_keeps_file_intact_and_does_not_stop_deleting_others(logs, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1 << 40, free=0))
    logs.write({1: OLD + NEW, 2: OLD})
    with pytest.raises(OSError, match="free space"):
        logs.trim()
    assert logs.read() == {1: OLD + NEW}


def test_failed_rotation_is_reported_and_loses_no_newer_line(logs, monkeypatch):
    """Windows cannot rename a file that a viewer has open, but has renamed the others by then."""

    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(logs.debug_log, "rotate", refuse)
    logs.write({0: OLD, 7: FUTURE, 8: NEW, 9: OLD + NEW})
    for _ in range(4):
        with pytest.raises(OSError, match="could not be rotated"):
            logs.trim()
    assert logs.read() == {0: OLD, 9: NEW + NEW + FUTURE}


@pytest.mark.skipif(os.name != "nt", reason="only Windows cannot rename an open file")
def test_log_that_viewer_has_open_is_trimmed_once_it_is_closed(logs):
    logs.write({0: OLD + NEW})
    with logs.path(0).open("rb"), pytest.raises(OSError, match="could not be rotated"):
        logs.trim()
    logs.trim()
    assert logs.read() == {1: NEW}


@needs_posix("symbolic links")
@pytest.mark.parametrize("number", [0, 1])
def test_symbolic_link_is_left_and_reported(logs, tmp_path, number):
    target = tmp_path / "elsewhere"
    target.write_text(OLD)
    logs.path(number).unlink(missing_ok=True)
    logs.path(number).symlink_to(target)
    logs.write({5: OLD})
    with pytest.raises(OSError, match="symbolic link"):
        logs.trim()
    assert logs.path(number).is_symlink()
    assert logs.read() == {number: OLD}


@needs_posix("file modes")
def test_trimmed_and_new_logs_are_private(logs):
    logs.write({0: OLD + NEW})
    logs.trim()
    assert [stat.S_IMODE(logs.path(number).stat().st_mode) for number in (0, 1)] == [0o600] * 2
