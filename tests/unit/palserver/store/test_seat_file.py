"""``seats.db`` across several writes and restarts."""

import sqlite3
from contextlib import closing

import pytest

from palclient import ConfigError
from palserver.store import seat_file
from palserver.store.seat_file import SEATS_FILE, SeatDatabase
from tests.support.seat_records import make_seat, make_tombstone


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
