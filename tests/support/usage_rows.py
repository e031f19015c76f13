"""Factories for the rows and files of a server's usage history."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime

from palserver.history.file import HISTORY_FILE, HistoryDatabase
from palserver.history.usage_counter import ALL_USERS, UsageRow


def make_usage(user=ALL_USERS, *, day=1, hours=0.0, **fields):
    """Return the usage of feature F on a day in March 2030. Omitted numbers are zero."""
    row = UsageRow(f"2030-03-{day:02}", "F", user, 0, 0, hours * 3600.0, 0, 0, 0, 0)
    return row._replace(**fields)


def store_usage(state_dir, *rows, name=HISTORY_FILE):
    """Add rows to a history file, creating it if necessary."""
    with closing(HistoryDatabase(state_dir, name)) as database:
        database.add(rows, datetime(2030, 4, 1, tzinfo=UTC).timestamp())


def store_old_usage(state_dir, *rows, name=HISTORY_FILE):
    """Add rows to a history file as releases up to 0.19.0 did."""
    with closing(sqlite3.connect(state_dir / name)) as db, db:
        db.executescript("""
            PRAGMA journal_mode = WAL;
            CREATE TABLE IF NOT EXISTS days (
                day TEXT, feature TEXT, user TEXT, peak INTEGER, licensed INTEGER, seat_s REAL,
                checkouts INTEGER, denials INTEGER, no_seat INTEGER, queued INTEGER,
                PRIMARY KEY (day, feature, user)
            ) WITHOUT ROWID;
            CREATE TABLE IF NOT EXISTS identity (id TEXT);
            PRAGMA user_version = 1;
        """)
        old_rows = [row[:10] for row in rows]
        db.executemany("INSERT INTO days VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", old_rows)
