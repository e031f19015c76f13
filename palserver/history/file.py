"""``history.db``: one row for each day, feature and user. All calls block."""

from __future__ import annotations

import logging
import os
import secrets
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from datetime import date, timedelta
from pathlib import Path

from palclient.errors import ConfigError
from palclient.platforms.files import create_private_database
from palclient.platforms.ownership import explain_unwritable
from palserver.history.usage_counter import ALL_USERS, UsageRow, local_day

HISTORY_FILE = "history.db"
HOSTS_FILE = "hosts.db"
"""Has the same tables, with a host in the place of each user, and no rows for all users."""

SCHEMA_VERSION = 1

RETENTION = timedelta(days=400)
"""A year, and the time to negotiate the next one."""

MAX_UNWRITTEN_ROWS = 20_000
"""Rows that wait in memory while the disk is full; the oldest are dropped."""

_SCHEMA = f"""
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS days (
    day TEXT, feature TEXT, user TEXT, peak INTEGER, licensed INTEGER, seat_s REAL,
    checkouts INTEGER, denials INTEGER, no_seat INTEGER, queued INTEGER,
    PRIMARY KEY (day, feature, user)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS identity (id TEXT);
PRAGMA user_version = {SCHEMA_VERSION};
"""

_ADD = """
INSERT INTO days VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (day, feature, user) DO UPDATE SET
    peak = max(peak, excluded.peak), licensed = max(licensed, excluded.licensed),
    seat_s = seat_s + excluded.seat_s, checkouts = checkouts + excluded.checkouts,
    denials = denials + excluded.denials, no_seat = no_seat + excluded.no_seat,
    queued = queued + excluded.queued
"""

_READ = """
SELECT * FROM days WHERE day BETWEEN :since AND :until AND user = :all
UNION ALL
SELECT max(day), feature, user, max(peak), 0, sum(seat_s), sum(checkouts), sum(denials),
    sum(no_seat), sum(queued)
FROM days WHERE day BETWEEN :since AND :until AND user != :all GROUP BY feature, user
"""

_NEWER_SCHEMA_ADVICE = (
    "Install that version again. To begin a new history instead, move history.* away."
)

log = logging.getLogger("palserver")


class HistoryDatabase:
    """Adds rows to the history of a state folder. Seats are served even if that fails.

    Attributes:
        id: Tells this file from one that has replaced it. Empty until `create` has succeeded.
        on_add: Called with the first day of the rows that have just been written.
    """

    def __init__(self, folder: Path, name: str = HISTORY_FILE) -> None:
        self.path = folder / name
        self._db: sqlite3.Connection | None = None
        self._unwritten: list[UsageRow] = []
        self.id = ""
        self.on_add: Callable[[str], None] = lambda _day: None

    @property
    def is_failing(self) -> bool:
        """Whether the last rows could not be written."""
        return bool(self._unwritten)

    def add(self, rows: Sequence[UsageRow], wall_s: float) -> None:
        """Add rows, and delete those that are beyond the retention at ``wall_s``."""
        rows = [*self._unwritten, *rows]
        if not rows:
            return
        try:
            with self._db or self._open() as db:
                db.executemany(_ADD, rows)
                oldest = local_day(wall_s) - RETENTION
                db.execute("DELETE FROM days WHERE day < ?", (oldest.isoformat(),))
            self._unwritten = []
            self.on_add(min(row.day for row in rows))
        except (OSError, sqlite3.Error) as error:
            if not self.is_failing:
                advice = "Free space on this disk. If the file is damaged, move it away."
                advice = _write_error_advice(error, self.path) or advice
                log.warning("Cannot write %s: %s. %s", self.path, error, advice)
            self._unwritten = rows[-MAX_UNWRITTEN_ROWS:]
            self.close()

    def create(self) -> None:
        """Make the file now, for a server that may never be master. `add` reports any failure."""
        with suppress(Exception), self._open() as db:
            new = secrets.token_hex(8)
            db.execute(
                "INSERT INTO identity SELECT ? WHERE NOT EXISTS (SELECT * FROM identity)", [new]
            )
            (self.id,) = db.execute("SELECT id FROM identity").fetchone()
        self.close()

    def close(self) -> None:
        """Close the file."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def _open(self) -> sqlite3.Connection:
        create_private_database(self.path)
        self._db = sqlite3.connect(self.path, timeout=0.1)
        _check_version(self._db)
        self._db.executescript(_SCHEMA)
        return self._db


def read_rows(
    folder: Path, since: str = "", until: str = "", name: str = HISTORY_FILE
) -> list[UsageRow]:
    """Return the rows from one day to another, such as ``2026-01-31``. Raises ConfigError.

    The days of a user are combined: a year of a large site has a million of them.
    """
    path = folder / name
    if name == HOSTS_FILE and not os.path.exists(path):  # noqa: PTH110 - that one may raise
        return []
    try:
        path.stat()
        with closing(sqlite3.connect(path)) as db:
            _check_version(db)
            chosen = {"since": since, "until": until or date.max.isoformat(), "all": ALL_USERS}
            return list(map(UsageRow._make, db.execute(_READ, chosen)))
    except (OSError, sqlite3.Error) as error:
        raise ConfigError(
            f"Cannot read {path}: {getattr(error, 'strerror', error)}.",
            advice=_NEWER_SCHEMA_ADVICE
            if isinstance(error, _NewerSchemaError)
            else "Run this as the user of the server, and with its --state-dir.",
        ) from error


def read_first_day(path: Path) -> str:
    """Return the oldest day in a file; empty if it has none, or cannot be read."""
    place = f"{path.absolute().as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(place, uri=True)) as db:
        return str(db.execute("SELECT min(day) FROM days").fetchone()[0] or "")
    return ""


class _NewerSchemaError(sqlite3.DatabaseError):
    """The file has a later schema."""


def _write_error_advice(error: Exception, path: Path) -> str:
    if isinstance(error, _NewerSchemaError):
        return _NEWER_SCHEMA_ADVICE
    return explain_unwritable(path.parent, f"{path.name}*")


def _check_version(db: sqlite3.Connection) -> None:
    if db.execute("PRAGMA user_version").fetchone()[0] > SCHEMA_VERSION:
        raise _NewerSchemaError("a newer palserver has written it")
