"""Moving seats between a standalone server's database and a triad's local copy."""

import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest

from palclient import ConfigError
from palserver.store.seat_file import SeatDatabase
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE, LocalSeatTableCopy
from palserver.triad.replication.migration import (
    migrate_to_standalone,
    migrate_to_triad,
    open_local_copy,
)
from palserver.triad.replication.rows import HELD_PREFIX
from tests.support.seat_records import make_seat


def test_unopenable_local_copy_raises_config_error_with_advice(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).mkdir()
    with pytest.raises(ConfigError, match=f"Cannot use .*{LOCAL_COPY_FILE}") as exc_info:
        open_local_copy(tmp_path)
    assert "path is a writable file" in exc_info.value.advice


def test_restart_after_migration_does_not_revive_checked_in_seat(tmp_path):
    with closing(SeatDatabase(tmp_path)) as database:
        database.write([make_seat(0, op=1, holder="a")])
    migrate_to_triad(tmp_path)
    with closing(open_local_copy(tmp_path)) as local_copy:
        local_copy.update({HELD_PREFIX + "a": None})  # Check the seat in.

    migrate_to_triad(tmp_path)  # This runs at every startup.
    with closing(open_local_copy(tmp_path)) as local_copy:
        assert HELD_PREFIX + "a" not in local_copy.rows()


def test_seat_survives_failed_migration_retry_and_return_to_standalone(tmp_path):
    seat = make_seat(0, op=1, holder="a")
    with closing(SeatDatabase(tmp_path)) as database:
        database.write([seat])
    full_disk = patch.object(LocalSeatTableCopy, "_save", side_effect=sqlite3.OperationalError)
    with full_disk, pytest.raises(ConfigError):
        migrate_to_triad(tmp_path)

    migrate_to_triad(tmp_path)
    migrate_to_standalone(tmp_path)
    with closing(SeatDatabase(tmp_path)) as database:
        assert list(database.records()) == [seat]
