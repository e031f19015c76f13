"""``seats.db`` across several writes and restarts."""

import logging
import os
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from palclient import ConfigError
from palserver import clock
from palserver.store import seat_file
from palserver.store.seat_file import (
    MARK_FILE,
    MAX_CLOCK_TERM,
    SCHEMA_VERSION,
    SEATS_FILE,
    SECONDS_PER_TERM,
    TERMS_SKIPPED_ON_RESTORE,
    SeatDatabase,
)
from tests.support.seat_records import make_seat, make_tombstone
from tests.support.systems import is_private, needs_linux


def write_and_close(state_dir, *batches):
    """Open the seat database, commit each batch of records separately, and close it."""
    with closing(SeatDatabase(state_dir)) as database:
        for records in batches:
            database.write(records)


def read_records(state_dir):
    with closing(SeatDatabase(state_dir)) as database:
        return list(database.records())


def test_loss_of_latest_commit_is_detected(tmp_path):
    write_and_close(tmp_path, [make_seat(0, op=1, holder="a")], [make_seat(1, op=2, holder="b")])
    with closing(sqlite3.connect(tmp_path / SEATS_FILE)) as db, db:
        db.execute("DELETE FROM seats WHERE number = 1")

    with pytest.raises(ConfigError, match="newest records are missing"):
        read_records(tmp_path)


def test_large_write_stores_every_seat_with_its_latest_record(tmp_path):
    seats = [make_seat(index, op=1, holder="a") for index in range(2 * seat_file.INSERT_BATCH_SIZE)]
    rewrites = [make_seat(0, op=2, holder="b"), make_seat(0, op=3, holder="c")]
    write_and_close(tmp_path, [*seats, *rewrites])
    assert read_records(tmp_path) == [rewrites[-1], *seats[1:]]


@needs_linux("/proc")
def test_large_write_needs_no_temporary_file(tmp_path):
    """A container's root file system can be read-only. SQLite would keep the file until COMMIT."""
    open_files = []
    with closing(SeatDatabase(tmp_path)) as database:
        database.write([make_seat(index, op=1, holder="a" * 200) for index in range(2_000)])
        database._db.set_trace_callback(
            lambda sql: sql == "COMMIT" and open_files.extend(list_open_files())
        )
        database.write([make_seat(index, op=2, holder="b") for index in range(0, 2_000, 10)])
    assert str(tmp_path / SEATS_FILE) in open_files
    assert not [path for path in open_files if "etilqs" in path]  # SQLite's prefix


def list_open_files():
    return [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]


def test_failed_write_is_rolled_back_before_next_write(tmp_path):
    stored_seat = make_seat(1, op=2, holder="b")
    with closing(SeatDatabase(tmp_path)) as database:
        # Make the first write fail halfway, after its seat has been inserted.
        database._db.execute(
            "CREATE TRIGGER fail BEFORE INSERT ON returned BEGIN SELECT RAISE(ABORT, 'full'); END"
        )
        with pytest.raises(sqlite3.Error):
            database.write([make_seat(0, op=1, holder="a"), make_tombstone("c", op=1)])
        database.write([stored_seat])

    assert read_records(tmp_path) == [stored_seat]


def test_tombstones_from_separate_writes_are_pruned_oldest_first(tmp_path, monkeypatch):
    monkeypatch.setattr(seat_file, "MAX_TOMBSTONES", 3)
    monkeypatch.setattr(seat_file, "PRUNE_BATCH_SIZE", 2)
    batches = [[make_tombstone(checkout_id, op)] for op, checkout_id in enumerate("abcde")]
    write_and_close(tmp_path, *batches)
    assert [tombstone.id for tombstone in read_records(tmp_path)] == ["c", "d", "e"]


def test_adopting_lower_term_does_not_lower_stored_term(tmp_path):
    with closing(SeatDatabase(tmp_path)) as database:
        database.adopt_cluster("triad", term=50)
        database.adopt_cluster("triad", term=7)
    with closing(SeatDatabase(tmp_path)) as database:
        # Opening the database begins the next term.
        assert database.term > 50


def test_lost_commit_is_detected_without_reopening_database(tmp_path):
    with closing(SeatDatabase(tmp_path)) as database:
        database.write([make_seat(0, op=1, holder="a"), make_seat(1, op=2, holder="b")])
        database._db.execute("DELETE FROM seats WHERE number = 1")
        with pytest.raises(ConfigError, match="newest records are missing"):
            list(database.records())


def test_failed_attempt_to_begin_term_does_not_use_up_term_number(tmp_path):
    """A server with a full disk retries every second."""
    with closing(SeatDatabase(tmp_path)) as database:
        old_term = database.term
        database._db.execute("PRAGMA query_only = ON")
        with pytest.raises(sqlite3.Error):
            database.begin_term()
        assert database.term == old_term


def execute_sql(state_dir, statement):
    with closing(sqlite3.connect(state_dir / SEATS_FILE)) as db, db:
        db.execute(statement)


def test_database_is_private_and_has_write_ahead_log_only_while_open(tmp_path):
    with closing(SeatDatabase(tmp_path)) as database:
        assert (tmp_path / f"{SEATS_FILE}-wal").exists()
        assert is_private(database.path)
    assert {path.name for path in tmp_path.iterdir()} == {SEATS_FILE, MARK_FILE}


def test_adopted_cluster_id_survives_restart(tmp_path):
    with closing(SeatDatabase(tmp_path)) as database:
        database.adopt_cluster("triad", term=1)
    with closing(SeatDatabase(tmp_path)) as database:
        assert database.cluster == "triad"


@pytest.mark.parametrize(
    "age_in_terms, is_restored, expected_term",
    [
        (0, False, 2),
        (-50, False, 2),
        (50, False, 50),
        (2 * MAX_CLOCK_TERM, False, MAX_CLOCK_TERM),
        (0, True, 2 + TERMS_SKIPPED_ON_RESTORE),
        (50, True, 51 + TERMS_SKIPPED_ON_RESTORE),
    ],
)
def test_term_after_restart_grows_with_age_and_skips_ahead_after_restore(
    tmp_path, monkeypatch, age_in_terms, is_restored, expected_term
):
    monkeypatch.setattr(clock, "wall_s", lambda: 1e9)
    write_and_close(tmp_path)
    if is_restored:
        (tmp_path / MARK_FILE).unlink()
    monkeypatch.setattr(clock, "wall_s", lambda: 1e9 + age_in_terms * SECONDS_PER_TERM)
    with closing(SeatDatabase(tmp_path)) as database:
        assert database.term == expected_term


@pytest.mark.parametrize(
    "statement, pattern",
    [
        ("UPDATE seats SET crc = crc + 1", "damaged.*checksum"),
        ("UPDATE seats SET record = 7", "damaged.*checksum"),
        ("DROP TABLE cluster", "damaged"),
    ],
)
def test_corrupt_content_is_reported_as_damage(tmp_path, statement, pattern):
    write_and_close(tmp_path, [make_seat(0, op=1, holder="a")])
    execute_sql(tmp_path, statement)
    with pytest.raises(ConfigError, match=pattern):
        read_records(tmp_path)


@pytest.mark.parametrize(
    "corrupt, pattern",
    [
        pytest.param(lambda _: b"", "damaged.*empty", id="truncated"),
        pytest.param(lambda content: b"x" * len(content), "damaged", id="overwritten"),
        # Bytes 32 to 39 of the header locate the free pages, which no query reads.
        pytest.param(
            lambda content: content[:32] + bytes(8) + content[40:],
            "damaged.*never used",
            id="pages-lost",
        ),
    ],
)
def test_corrupt_file_is_reported_as_damage(tmp_path, corrupt, pattern):
    write_and_close(tmp_path)
    execute_sql(tmp_path, "UPDATE cluster SET spare = NULL")  # This frees some pages.
    path = tmp_path / SEATS_FILE
    path.write_bytes(corrupt(path.read_bytes()))
    with pytest.raises(ConfigError, match=pattern):
        read_records(tmp_path)


def test_database_from_newer_release_is_not_reported_as_damage(tmp_path):
    execute_sql(tmp_path, f"PRAGMA user_version = {SCHEMA_VERSION + 1}")
    with pytest.raises(ConfigError, match=f"format {SCHEMA_VERSION + 1}") as exc_info:
        SeatDatabase(tmp_path)
    assert "newer" in exc_info.value.advice


def test_foreign_database_is_not_initialized_in_place_of_lost_one(tmp_path):
    execute_sql(tmp_path, "CREATE TABLE other (value)")
    (tmp_path / MARK_FILE).touch()
    with pytest.raises(ConfigError, match="damaged"):
        SeatDatabase(tmp_path)


def test_full_disk_is_not_reported_as_damage(tmp_path):
    error = sqlite3.OperationalError("full")
    error.sqlite_errorcode = sqlite3.SQLITE_FULL
    with patch("sqlite3.connect", side_effect=error), pytest.raises(ConfigError) as exc_info:
        SeatDatabase(tmp_path)
    assert "disk space" in exc_info.value.advice


def test_missing_permission_is_not_reported_as_damage(tmp_path):
    with (
        patch("sqlite3.connect", side_effect=PermissionError),
        patch("os.access", return_value=False),
        pytest.raises(ConfigError) as exc_info,
    ):
        SeatDatabase(tmp_path)
    assert "its permissions" in exc_info.value.advice


@pytest.mark.parametrize(
    "has_history, options, levels",
    [(False, {}, ["INFO"]), (True, {}, ["WARNING"]), (True, {"for_import": True}, [])],
)
def test_new_database_causes_warning_only_if_seats_were_lost(
    tmp_path, caplog, has_history, options, levels
):
    caplog.set_level(logging.INFO, "palserver")
    if has_history:
        (tmp_path / "history.db").touch()
    SeatDatabase(tmp_path, **options).close()
    assert [record.levelname for record in caplog.records] == levels
