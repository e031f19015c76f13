"""Backing up a usage history to etcd, and reading the backup."""

from contextlib import closing
from datetime import timedelta

import pytest

from palserver.history.file import HOSTS_FILE, HistoryDatabase, read_history
from palserver.history.usage_counter import ALL_USERS, LevelRow, UsageRow
from palserver.model.timing import HOUR_S
from palserver.triad.etcd.client import EtcdError
from palserver.triad.history import backup as backup_module
from palserver.triad.history.backup import (
    MIN_SYNC_INTERVAL_S,
    RETRY_INTERVAL_S,
    SERVER_KEY,
    HistoryBackup,
    list_backups,
    read_backup,
)
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS

DAYS = [f"2026-01-0{day}" for day in range(1, 6)]
WALL_S = 1.7e9


@pytest.fixture
def history(tmp_path):
    with closing(HistoryDatabase(tmp_path)) as database:
        database.create()
        yield database


@pytest.fixture
def backup(process, history):
    return HistoryBackup(process.etcd, history, "lic1")


def add_usage(history, *days, users=(ALL_USERS,), scale=1):
    """Add rows whose fields all have different values."""
    values = [scale * value for value in range(2, 10)]
    rows = [UsageRow(day, "F", user, *values) for day in days for user in users]
    rows = [row if row.user else row._replace(wait_s=10 * scale, full_s=11 * scale) for row in rows]
    history.add([*rows, *(LevelRow(day, "F", 2, 12 * scale) for day in days)], WALL_S)


def stored_days(process):
    """Return the day of each backup key in etcd."""
    return sorted(key.split("/")[2] for key in process.read_all() if not key.endswith(SERVER_KEY))


def assert_backup_matches(process, history, since="", until=""):
    backed_up = process.run(read_backup(process.etcd, history.path, history.id, since, until))
    stored = read_history(history.path.parent, since, until, history.path.name)
    assert sorted(backed_up.rows) == sorted(stored.rows) != []
    assert backed_up.levels == stored.levels


def test_backup_of_any_period_matches_history(process, history, backup, monkeypatch):
    monkeypatch.setattr(backup_module, "ROWS_PER_PART", 2)
    for day, scale in zip(DAYS, (2, 5, 1, 4, 3), strict=True):
        add_usage(history, day, users=(ALL_USERS, "ann", "bob"), scale=scale)
    history.add([UsageRow(DAYS[1], "G", ALL_USERS, *[1] * 7)], WALL_S)
    process.run(backup.sync())
    assert_backup_matches(process, history)
    assert_backup_matches(process, history, since=DAYS[2])
    assert_backup_matches(process, history, since=DAYS[1], until=DAYS[3])


@pytest.mark.parametrize("field", ["found_full", "wait_s"])
def test_day_on_which_only_demand_grew_is_backed_up_again(process, history, backup, field):
    add_usage(history, DAYS[0])
    process.run(backup.sync())
    history.add([UsageRow(DAYS[0], "F", ALL_USERS, *[0] * 7, **{field: 1})], WALL_S)
    process.run(backup.sync())
    assert_backup_matches(process, history)


def test_changed_days_replace_their_previous_versions(process, history, backup):
    add_usage(history, *DAYS)
    process.run(backup.sync())
    for day in DAYS[2], DAYS[1], DAYS[3]:
        add_usage(history, day)
    process.run(backup.sync())
    assert stored_days(process) == DAYS
    assert_backup_matches(process, history)


def test_delayed_write_of_old_version_does_not_change_rows(process, history, backup):
    add_usage(history, DAYS[0])
    process.run(backup.sync())
    old_version = process.read_all()
    add_usage(history, DAYS[0])
    process.run(backup.sync())
    process.put(old_version)
    assert_backup_matches(process, history)


def test_recheck_of_unchanged_history_writes_nothing(process, history, backup):
    add_usage(history, *DAYS)
    written_bytes = process.run(backup.sync())
    assert written_bytes + len("lic1") == sum(map(len, process.read_all().values()))
    revision = process.cluster.state.revision
    assert process.run(backup.sync()) == 0
    backup.on_change()
    assert process.run(backup.sync()) == 0
    assert process.cluster.state.revision == revision


def test_only_days_beyond_retention_are_deleted_from_all_backups(
    process, history, backup, monkeypatch
):
    monkeypatch.setattr(backup_module, "RETENTION", timedelta(days=2))
    # The other servers' IDs sort before and after this one.
    process.put({f"history/{other}/{day}/1/0": b"rows" for other in "0z" for day in DAYS})
    process.put({f"history/z/{SERVER_KEY}": b"lic2"})
    add_usage(history, *DAYS[:4])
    process.run(backup.sync())
    assert stored_days(process) == sorted(2 * DAYS[2:] + DAYS[2:4])


def test_interrupted_backup_has_no_name_until_retry_completes_it(
    process, history, backup, monkeypatch, caplog
):
    monkeypatch.setattr(backup_module, "ROWS_PER_PART", 1)
    add_usage(history, *DAYS[:2], users=("ann", "bob"))
    state = process.cluster.state
    with monkeypatch.context() as patch:
        patch.setattr(process.cluster, "on_write", lambda *_: setattr(state, "is_full", True))
        assert process.run(backup.sync()) == 0
    assert stored_days(process) == [DAYS[1]]  # The newest day comes first.
    assert process.run(list_backups(process.etcd, history.path)) == {history.id: ""}
    assert not caplog.records

    state.is_full = False
    process.run(backup.sync())
    assert process.run(list_backups(process.etcd, history.path)) == {history.id: "lic1"}
    assert_backup_matches(process, history)


def test_upload_of_one_day_does_not_mark_lost_backup_as_complete(process, history, backup):
    add_usage(history, DAYS[0])
    process.run(backup.sync())
    process.put({"history/": None})
    add_usage(history, DAYS[1])
    process.run(backup.sync())
    assert process.run(list_backups(process.etcd, history.path)) == {history.id: ""}


def test_history_replaced_during_upload_gets_separate_backup(process, history, backup):
    def replace_file(*_):
        process.cluster.on_write = lambda *_: None
        history.close()
        history.path.unlink()
        add_usage(history, DAYS[0])

    old_id = history.id
    add_usage(history, *DAYS[:2])
    process.cluster.on_write = replace_file
    process.start(backup.run())
    process.advance(2 * RETRY_INTERVAL_S)
    assert process.run(list_backups(process.etcd, history.path)) == {old_id: "", history.id: "lic1"}
    assert stored_days(process) == DAYS[:2]


def test_host_history_is_backed_up_only_once_it_exists(process, tmp_path):
    with closing(HistoryDatabase(tmp_path, HOSTS_FILE)) as hosts:
        backup = HistoryBackup(process.etcd, hosts, "lic1")
        assert process.run(backup.sync()) == 0
        assert not hosts.path.exists()
        add_usage(hosts, *DAYS[:2], users=["pc"])
        process.run(backup.sync())
        assert_backup_matches(process, hosts)


def test_change_is_uploaded_after_minimum_interval(process, history, backup):
    process.start(backup.run())
    process.advance()
    add_usage(history, DAYS[0])
    process.advance(MIN_SYNC_INTERVAL_S / 2)
    assert stored_days(process) == []
    process.advance(MIN_SYNC_INTERVAL_S / 2)
    assert stored_days(process) == [DAYS[0]]


def test_change_after_idle_period_is_uploaded_immediately(process, history, backup):
    add_usage(history, DAYS[0])
    process.start(backup.run())
    process.advance(2.5 * MIN_SYNC_INTERVAL_S)
    process.call(add_usage, history, DAYS[1])
    process.advance()
    assert stored_days(process) == DAYS[:2]


def test_change_during_upload_is_not_delayed_like_failure(process, history, backup):
    process.start(backup.run())
    add_usage(history, DAYS[0])
    process.advance(MIN_SYNC_INTERVAL_S)
    assert stored_days(process) == [DAYS[0]]


def test_large_upload_delays_next_one(process, history, backup, monkeypatch):
    monkeypatch.setattr(backup_module, "MAX_BYTES_PER_S", 2)
    add_usage(history, DAYS[0])
    process.start(backup.run())
    process.advance()
    part, _name = process.read_all().values()
    add_usage(history, DAYS[1])
    process.advance(len(part) / 2 - 1)
    assert stored_days(process) == DAYS[:1]
    process.advance(1)
    assert stored_days(process) == DAYS[:2]


def test_failed_upload_is_retried_after_interval(process, history, backup):
    add_usage(history, DAYS[0])
    process.cluster.state.is_full = True
    process.start(backup.run())
    process.advance()
    process.cluster.state.is_full = False
    process.advance(RETRY_INTERVAL_S - 0.5)
    assert stored_days(process) == []
    process.advance(0.5)
    assert stored_days(process) == [DAYS[0]]


def test_listing_backups_fails_promptly_if_etcd_is_down(process, history):
    process.cluster.down.update(MEMBERS)
    started_at = process.world.now
    with pytest.raises(EtcdError):
        process.run(list_backups(process.etcd, history.path))
    assert process.world.now - started_at < 2 * process.etcd.timeout_s


def test_lost_backup_is_restored_after_idle_hour(process, history, backup):
    add_usage(history, DAYS[0])
    process.start(backup.run())
    process.advance()
    process.put({"history/": None})
    process.advance(HOUR_S + MIN_SYNC_INTERVAL_S)
    assert stored_days(process) == [DAYS[0]]
