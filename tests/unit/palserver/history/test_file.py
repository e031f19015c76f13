"""``history.db`` accumulates usage across writes, failures and restarts."""

from contextlib import closing
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from palserver.history.file import HistoryDatabase, read_rows
from palserver.history.usage_counter import ALL_USERS, UsageRow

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


def test_user_row_sums_counters_and_keeps_highest_peak_across_days(database, tmp_path):
    database.add([make_row("2030-02-28", "ann", peak=5, counters=1)], NOW_S)
    database.add([make_row("2030-03-01", "ann", peak=3, counters=2)], NOW_S)
    assert read_rows(tmp_path) == [make_row("2030-03-01", "ann", peak=5, counters=3)]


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
