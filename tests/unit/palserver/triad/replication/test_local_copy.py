"""``triad.db`` keeps every current row while its disk rejects writes."""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest

from palserver.triad.replication import local_copy
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE, LocalSeatTableCopy


@pytest.fixture
def failing_copy(tmp_path, monkeypatch):
    """A read-only copy, with rows that were saved before and after a restart."""
    monkeypatch.setattr(local_copy, "RETRY_INTERVAL_S", 0)
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        copy.update({"unchanged": b"1", "before restart": b"1"})
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        copy.update({"after restart": b"1"})
        copy._db.execute("PRAGMA query_only = ON")
        yield copy


def test_deletions_of_unsaved_rows_do_not_fill_write_buffer(failing_copy):
    """While the disk rejects writes, deleting rows that it never stored must buffer nothing.

    Only the row "new" stays buffered. The disk already holds the three other expected rows.
    """
    failing_copy.update({"new": b"2"})
    failing_copy.update({"finished": b"2"})
    # A value of None deletes the row.
    failing_copy.update(dict.fromkeys(["finished", *map(str, range(500_001))]))
    assert failing_copy.rows().keys() == {"unchanged", "before restart", "after restart", "new"}
    assert len(failing_copy._unsaved) == 1


def test_buffered_changes_are_saved_when_disk_recovers(failing_copy, tmp_path):
    """The disk starts with the rows "unchanged", "before restart" and "after restart"."""
    # Writes fail, so these changes are buffered. None deletes a row.
    failing_copy.update({"new": b"2", "before restart": b"2"})
    failing_copy.update({"before restart": None, "after restart": None})
    assert "Check the server's disk" in failing_copy.write_error
    assert failing_copy.rows() == {"unchanged": b"1", "new": b"2"}

    # Once the database is writable, even an empty update flushes the buffer.
    failing_copy._db.execute("PRAGMA query_only = OFF")
    failing_copy.update({})
    failing_copy.close()
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        assert copy.rows() == {"unchanged": b"1", "new": b"2"}


def test_copy_recovers_from_corrupt_file_and_full_disk(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).write_bytes(b"x" * 5000)
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        # Simulate a full disk.
        copy._db.execute("PRAGMA max_page_count = 3")
        copy.update({"a": b"1" * 50_000})
        assert "full" in copy.write_error

        # Free up space, and skip the retry delay. The next update also saves the failed one.
        copy._db.execute("PRAGMA max_page_count = 100")
        copy._retry_at = 0.0
        copy.update({"b": b"2"})
        assert not copy.write_error
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        assert set(copy.rows()) == {"a", "b"}


def test_replace_during_disk_failure_discards_saved_and_buffered_rows(failing_copy):
    failing_copy.update({"buffered": b"1"})
    failing_copy.replace({"reloaded": b"2"})
    assert failing_copy.rows() == {"reloaded": b"2"}

    # The disk recovers. Only the first successful write may clear the table.
    failing_copy._db.execute("PRAGMA query_only = OFF")
    failing_copy.update({"first": b"3"})
    failing_copy.update({"second": b"4"})
    assert failing_copy.rows().keys() == {"reloaded", "first", "second"}


def test_failed_write_is_retried_only_after_interval(failing_copy, monkeypatch):
    monkeypatch.setattr(local_copy, "RETRY_INTERVAL_S", 5)
    monkeypatch.setattr("palserver.clock.elapsed_s", lambda: now)
    now = 100
    failing_copy.update({"new": b"2"})
    failing_copy._db.execute("PRAGMA query_only = OFF")
    now = 104
    failing_copy.update({})
    assert failing_copy.write_error
    now = 105
    failing_copy.update({})
    assert not failing_copy.write_error


def test_locked_file_is_not_treated_as_damaged(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "connect", Mock(side_effect=sqlite3.OperationalError("locked")))
    with pytest.raises(sqlite3.OperationalError):
        LocalSeatTableCopy(tmp_path)
    assert (tmp_path / LOCAL_COPY_FILE).exists()
    assert not list(tmp_path.glob("*.damaged"))


def test_readable_file_that_fails_integrity_check_is_set_aside(tmp_path, caplog):
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        copy.update({"a": b"1"})
    path = tmp_path / LOCAL_COPY_FILE
    content = bytearray(path.read_bytes())
    content[39] += 1  # The number of free pages in SQLite's header.
    path.write_bytes(content)
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        assert copy.rows() == {}
    assert path.with_suffix(".damaged").exists()
    assert "damaged" in caplog.text


def test_deleted_row_leaves_nothing_in_memory_or_on_disk(tmp_path):
    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        copy.update({"a": b"1"})
        copy.update({"a": None})
        assert not copy._unsaved
        assert not copy._saved_keys
        assert copy._db.execute("SELECT * FROM rows").fetchall() == []
