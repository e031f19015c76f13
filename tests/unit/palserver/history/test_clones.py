"""The history snapshot that a standalone server takes when it joins a triad."""

import pytest

from palserver.history.clones import (
    STANDALONE_PREFIX,
    offset_duplicates,
    read_origin,
    snapshot_standalone_history,
)
from palserver.history.file import HISTORY_FILE, HistoryDatabase, UsageHistory, read_rows
from palserver.history.usage_counter import LevelRow
from tests.support.systems import is_private
from tests.support.usage_rows import make_usage, store_usage

SNAPSHOT_FILE = f"{STANDALONE_PREFIX}{HISTORY_FILE}"


def test_second_migration_keeps_first_snapshot(tmp_path):
    """Only the first snapshot holds the history that this server shares with its clones."""
    HistoryDatabase(tmp_path).create()
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="first")
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="second")
    assert read_origin(tmp_path / f"{STANDALONE_PREFIX}{HISTORY_FILE}").startswith("first")


def test_snapshot_is_private_copy_despite_interrupted_earlier_attempt(tmp_path):
    store_usage(tmp_path, make_usage(hours=1))
    (tmp_path / SNAPSHOT_FILE).with_suffix(".new").write_text("incomplete")
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="c")
    assert read_rows(tmp_path, name=SNAPSHOT_FILE) == [make_usage(hours=1)]
    assert is_private(tmp_path / SNAPSHOT_FILE)


def test_server_without_history_has_no_snapshot_or_origin(tmp_path):
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="c")
    assert read_origin(tmp_path / SNAPSHOT_FILE) == ""
    assert list(tmp_path.iterdir()) == []


def test_damaged_history_logs_warning_instead_of_failing_migration(tmp_path, caplog):
    (tmp_path / HISTORY_FILE).write_text("not a database")
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="c")
    assert SNAPSHOT_FILE in caplog.text
    assert not (tmp_path / SNAPSHOT_FILE).exists()


@pytest.mark.parametrize("were_members, origin_count", [(False, 1), (True, 2)])
def test_clones_share_origin_but_previous_triad_members_do_not(
    tmp_path, were_members, origin_count
):
    origins = set()
    for state_dir in (tmp_path / "lic1", tmp_path / "lic2"):
        state_dir.mkdir()
        store_usage(state_dir, make_usage())
        if were_members:
            HistoryDatabase(state_dir).create()
        snapshot_standalone_history(state_dir, HISTORY_FILE, cluster="c")
        origins.add(read_origin(state_dir / SNAPSHOT_FILE))
    assert len(origins) == origin_count


def offset_rows(snapshots):
    return offset_duplicates([UsageHistory(rows=rows) for rows in snapshots]).rows


def test_corrections_leave_highest_value_of_each_duplicated_counter():
    row = make_usage(peak=2, limit=5, hours=1, checkouts=1, queued=4)
    snapshots = [[row], [row._replace(checkouts=7)], [row, row._replace(feature="G")]]
    assert offset_rows(snapshots) == [make_usage(hours=-2, checkouts=-2, queued=-8)]


def test_different_days_are_duplicates_only_in_rows_for_whole_period():
    """A level's row has the last date on which it occurred."""
    clone = UsageHistory(
        rows=[make_usage(hours=1), make_usage("ann", hours=1)._replace(day="")],
        levels=[LevelRow("2030-03-01", "F", 1, 60)],
    )
    original = UsageHistory(
        rows=[make_usage(day=2, hours=2), make_usage("ann", hours=3)._replace(day="")],
        levels=[LevelRow("2030-03-02", "F", 1, 90)],
    )
    corrections = offset_duplicates([clone, original])
    assert corrections.rows == [make_usage("ann", hours=-1)._replace(day="")]
    assert [level.seconds for level in corrections.levels] == [-60]
