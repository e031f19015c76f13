"""Removing old names from the history's backups in etcd."""

import zlib
from contextlib import closing
from datetime import date, timedelta

import pytest

from palserver.history.file import HistoryDatabase, read_history
from palserver.history.usage_counter import LevelRow
from palserver.retention.databases import anonymize_history
from palserver.triad.history import backup as backup_module
from palserver.triad.history.anonymizer import anonymize_backups
from palserver.triad.history.backup import HistoryBackup, encode_part, read_backup
from tests.support.old_names import HISTORY_FILES, make_day, start_of_day_s

FIRST_DAY = date(2030, 3, 10)
OLD_DAY = FIRST_DAY - timedelta(days=1)
OLD_USERS = [f"olduser{number}" for number in range(5)]


@pytest.fixture
def history(tmp_path, monkeypatch):
    """Five old users and a new one. The old day takes four parts."""
    monkeypatch.setattr(backup_module, "ROWS_PER_PART", 2)
    with closing(HistoryDatabase(tmp_path)) as database:
        database.create()
        rows = [*make_day(OLD_DAY, *OLD_USERS), *make_day(FIRST_DAY, "newuser")]
        rows = [row._replace(found_full=2) for row in rows]
        rows.append(LevelRow(str(OLD_DAY), "F", 5, 3600.0))
        database.add(rows, start_of_day_s(FIRST_DAY))
        yield database


@pytest.fixture
def backup(process, history):
    backup = HistoryBackup(process.etcd, history, "lic1")
    process.run(backup.sync())
    return backup


def anonymize(process):
    process.run(anonymize_backups(process.etcd, FIRST_DAY))


def has_old_name(process):
    parts = [value for key, value in process.read_all().items() if not key.endswith("server")]
    return any(b"olduser" in zlib.decompress(part) for part in parts)


def assert_backup_matches_anonymized_file(process, history):
    anonymize_history(history.path, FIRST_DAY)
    backed_up = process.run(read_backup(process.etcd, history.path, history.id, "", ""))
    stored = read_history(history.path.parent)
    assert sorted(backed_up.rows) == sorted(stored.rows)
    assert backed_up.levels == stored.levels != []
    assert not has_old_name(process)


@pytest.mark.usefixtures("backup")
def test_parts_are_merged_so_that_backup_still_adds_up(process, history):
    assert has_old_name(process)
    anonymize(process)
    assert_backup_matches_anonymized_file(process, history)


def test_owner_does_not_upload_names_again_after_failover(process, history, backup):
    anonymize(process)
    backup.on_change()
    process.run(backup.sync())
    assert_backup_matches_anonymized_file(process, history)

    # Now that the file has no old names either, its weight is smaller.
    backup.on_change()
    process.run(backup.sync())
    assert_backup_matches_anonymized_file(process, history)


def test_stale_version_is_rewritten_separately(process, history, backup):
    stale_version = process.read_all()
    history.add(make_day(OLD_DAY, "olduser9"), start_of_day_s(FIRST_DAY))
    process.run(backup.sync())
    process.put(stale_version)
    anonymize(process)
    assert_backup_matches_anonymized_file(process, history)


@pytest.mark.parametrize("name", HISTORY_FILES)
def test_incomplete_backup_without_owner_is_included(process, name):
    key = f"{name.removesuffix('.db')}/lost/{OLD_DAY}/7/1"
    process.put({key: encode_part(make_day(OLD_DAY, "olduser"))})
    anonymize(process)
    assert not has_old_name(process)
    assert list(process.read_all()) == [key]


@pytest.mark.usefixtures("backup")
def test_second_pass_writes_nothing(process):
    anonymize(process)
    revision = process.cluster.state.revision
    anonymize(process)
    assert process.cluster.state.revision == revision


@pytest.mark.usefixtures("backup")
def test_delayed_write_does_not_restore_deleted_version(process, monkeypatch):
    transact = process.etcd.transact
    writes = []

    async def record(then, **conditions):
        writes.append((then, conditions))
        return await transact(then, **conditions)

    monkeypatch.setattr(process.etcd, "transact", record)
    anonymize(process)
    process.put({"history/": None})
    for then, conditions in writes:
        process.run(transact(then, **conditions))
    assert not process.read_all()
