"""``history.db`` accumulates usage across writes, failures and restarts."""

import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from unittest.mock import Mock

import pytest

from palclient.errors import ConfigError
from palserver.history.file import (
    HOSTS_FILE,
    RETENTION,
    SCHEMA_VERSION,
    HistoryDatabase,
    read_first_day,
    read_history,
    read_rows,
)
from palserver.history.usage_counter import ALL_USERS, LevelRow, UsageRow, local_day
from tests.support.systems import is_private, needs_posix

NOW_S = datetime(2030, 3, 1, 12, tzinfo=UTC).timestamp()


@pytest.fixture
def database(tmp_path):
    with closing(HistoryDatabase(tmp_path)) as database:
        yield database


def make_row(day="2030-03-01", user=ALL_USERS, *, peak=1, limit=0, counters=1):
    """Return a day's usage of feature F, with all five additive fields set to ``counters``."""
    return UsageRow(day, "F", user, peak, limit, *[counters] * 5)


def test_second_write_sums_counters_and_keeps_highest_peak_and_limit(database, tmp_path):
    database.add([make_row(peak=5, limit=9, counters=1)], NOW_S)
    database.add([make_row(peak=3, limit=4, counters=2)], NOW_S)
    assert read_rows(tmp_path) == [make_row(peak=5, limit=9, counters=3)]


def test_rows_of_failed_writes_are_stored_exactly_once_after_recovery(database, tmp_path):
    database.path.mkdir()  # SQLite cannot open a directory.
    for _ in range(2):
        database.add([make_row(counters=1)], NOW_S)
    assert database.is_failing

    database.path.rmdir()
    for _ in range(2):
        database.add([make_row(counters=10)], NOW_S)
    assert not database.is_failing
    assert read_rows(tmp_path) == [make_row(counters=22)]


@needs_posix("moving an open file")
def test_file_that_was_moved_aside_and_back_keeps_its_rows(database, tmp_path):
    """A new file in its place would leave a write-ahead log that overwrites it."""
    database.add([make_row(counters=1)], NOW_S)
    moved = database.path.rename(tmp_path / "aside.db")
    database.add([make_row(counters=10)], NOW_S)
    moved.replace(database.path)
    assert read_rows(tmp_path) == [make_row(counters=11)]


def test_user_row_sums_counters_and_keeps_highest_peak_across_days(database, tmp_path):
    database.add([make_row("2030-02-28", "ann", peak=5, counters=1)], NOW_S)
    database.add([make_row("2030-03-01", "ann", peak=3, counters=2)], NOW_S)
    assert read_rows(tmp_path) == [make_row("", "ann", peak=5, counters=3)]


def test_levels_are_summed_over_period_and_kept_apart_from_rows(database, tmp_path):
    days = [f"2030-02-0{day}" for day in (1, 2, 2, 3, 4)]
    database.add([make_row(days[1]), *(LevelRow(day, "F", 7, 1.5) for day in days)], NOW_S)
    history = read_history(tmp_path, since="2030-02-02", until="2030-02-03")
    assert history.rows == [make_row(days[1])]
    assert history.levels == [LevelRow("2030-02-03", "F", 7, 4.5)]


def test_write_spanning_days_reports_earliest_day_to_listener(database):
    """A triad backs up the history from that day on."""
    database.on_add = Mock()
    database.add([make_row("2030-03-01"), make_row("2030-02-27"), make_row("2030-02-28")], NOW_S)
    database.on_add.assert_called_once_with("2030-02-27")


def test_create_after_write_leaves_no_connection_open(database, tmp_path):
    """On Windows, an open connection prevents moving or deleting the file."""
    database.add([make_row()], NOW_S)
    database.create()
    # SQLite deletes the write-ahead log when the last connection closes.
    assert [path.name for path in tmp_path.iterdir()] == ["history.db"]


def test_file_is_created_by_first_row_and_is_private(database):
    database.add([], NOW_S)
    assert not database.path.exists()
    database.add([make_row()], NOW_S)
    assert is_private(database.path)


def test_id_survives_restart_but_not_replacement_of_file(database, tmp_path):
    database.create()
    restarted = HistoryDatabase(tmp_path)
    restarted.create()
    assert restarted.id == database.id

    database.path.unlink()
    restarted.create()
    assert restarted.id != database.id


def add_days(database, offsets, clock_offset_days=0):
    """Record the days at these offsets from today, and return the offset of the first one left."""
    today = local_day(NOW_S)
    rows = [make_row(str(today + timedelta(offset))) for offset in offsets]
    rows += [LevelRow(row.day, "F", 1, 1.0) for row in rows]
    database.add(rows, NOW_S + timedelta(clock_offset_days).total_seconds())
    return (date.fromisoformat(read_first_day(database.path)) - today).days


def test_write_deletes_only_days_past_retention(database):
    assert add_days(database, range(-450, 1)) == -RETENTION.days
    (level,) = read_history(database.path.parent).levels
    assert level.seconds == RETENTION.days + 1


@pytest.mark.parametrize("days_ahead", [2, 45, 3650])
def test_start_with_clock_ahead_deletes_nothing(database, days_ahead):
    add_days(database, range(-400, 1))
    assert add_days(database, [days_ahead], days_ahead) == -400
    # Once the clock is corrected, the future day does not shorten the history either.
    assert add_days(database, [0]) == -400


def test_rarely_used_server_keeps_newest_recorded_days(database):
    assert add_days(database, range(-1000, 1, 2)) == -802


def test_missing_or_empty_file_has_no_first_day(database):
    assert read_first_day(database.path) == ""
    assert not database.path.exists()
    database.create()
    assert read_first_day(database.path) == ""


def test_period_includes_its_first_and_last_day(database, tmp_path):
    days = [f"2030-02-0{day}" for day in (1, 2, 3, 4)]
    database.add([make_row(day, user) for day in days for user in (ALL_USERS, "ann")], NOW_S)
    rows = read_rows(tmp_path, since=days[1], until=days[2])
    assert rows == [make_row(days[1]), make_row(days[2]), make_row("", "ann", counters=2)]


def test_only_host_history_may_be_missing(tmp_path):
    assert read_rows(tmp_path, name=HOSTS_FILE) == []
    with pytest.raises(ConfigError, match="--state-dir"):
        read_rows(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_damaged_file_warns_once_and_newest_rows_go_to_its_replacement(
    database, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr("palserver.history.file.MAX_UNWRITTEN_ROWS", 2)
    database.path.write_text("not a database")
    database.create()
    for user in ("ann", "bob", "cat"):
        database.add([make_row(user=user)], NOW_S)
    (warning,) = caplog.messages
    assert "is damaged, stop the server first" in warning
    assert "-wal and -shm" in warning

    database.path.unlink()
    database.add([], NOW_S)
    assert [row.user for row in read_rows(tmp_path)] == ["bob", "cat"]


def test_file_from_newer_release_is_neither_written_nor_read(database, tmp_path, caplog):
    with closing(sqlite3.connect(database.path)) as db:
        db.execute(f"PRAGMA user_version = {SCHEMA_VERSION + 1}")
    database.add([make_row()], NOW_S)
    assert "Reinstall" in caplog.text
    assert "stop the server first" in caplog.text
    assert "-wal and -shm" in caplog.text
    with pytest.raises(ConfigError, match="Reinstall"):
        read_rows(tmp_path)
