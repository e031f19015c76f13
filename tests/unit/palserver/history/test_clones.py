"""The history snapshot that a standalone server takes when it joins a triad."""

from palserver.history.clones import STANDALONE_PREFIX, read_origin, snapshot_standalone_history
from palserver.history.file import HISTORY_FILE, HistoryDatabase


def test_second_migration_keeps_first_snapshot(tmp_path):
    """Only the first snapshot holds the history that this server shares with its clones."""
    HistoryDatabase(tmp_path).create()
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="first")
    snapshot_standalone_history(tmp_path, HISTORY_FILE, cluster="second")
    assert read_origin(tmp_path / f"{STANDALONE_PREFIX}{HISTORY_FILE}").startswith("first")
