"""``events.db``, a size-limited SQLite database with one row per event. All calls block."""

from __future__ import annotations

import errno
import shutil
import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import chain
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError
from palclient.platforms.files import create_private_database
from palclient.text.excerpt import escape_unprintable
from palclient.text.pacing import paced
from palserver.events.event import MAX_TIMESTAMP_US, AuditEvent, EventQuery
from palserver.model.name_search import fold_name
from palserver.state_dir.freeze import wait_until_thawed

EVENTS_FILE = "events.db"
SCHEMA_VERSION = 1

MAX_DATABASE_BYTES = 100 * 1024 * 1024
"""About a million events."""

RESERVE_BYTES = 64 * 1024 * 1024
"""Free disk space to leave for the seat table, capped at a tenth of the disk."""

INSERT_BATCH_SIZE = 100
"""Rows per statement. Batching matters because sqlite3 reacquires the GIL after each statement."""

DELETE_BATCH_SIZE = 1_000

_SCHEMA = f"""
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA wal_autocheckpoint = 100;
PRAGMA journal_size_limit = 500000;
CREATE TABLE IF NOT EXISTS events (
    at_us INTEGER PRIMARY KEY, kind TEXT, feature TEXT, user TEXT, host TEXT, address TEXT,
    seats INTEGER, detail TEXT
);
PRAGMA user_version = {SCHEMA_VERSION};
"""

# Pruning is by category, so a flood of checkouts or denials cannot evict borrow or admin events.
_GROUP = """
CASE WHEN kind IN ('checkout', 'return', 'idle', 'queued', 'dequeued') THEN '' ELSE kind END
"""
_SELECT_LARGEST_CATEGORY = f"""
SELECT {_GROUP} AS sort, count(*) FROM events GROUP BY sort
ORDER BY sum(40 + length(feature) + length(user) + length(host) + length(detail)) DESC LIMIT 1
"""  # noqa: S608 - constants
_DELETE_OLDEST = f"""
DELETE FROM events WHERE at_us IN (SELECT at_us FROM events WHERE {_GROUP} = ? ORDER BY 1 LIMIT ?)
"""  # noqa: S608

_SPACE_CHARS = "_ \xa0\u3000"
_MAX_USER_LENGTH = 1_000

_SELECT_EVENTS = """
SELECT * FROM events WHERE at_us >= :since AND at_us < :before
    AND (:user = '' OR {user_filter})
    AND (:feature = '' OR {feature_filter})
    AND (:kinds = '' OR instr(:kinds, ' ' || kind || ' '))
ORDER BY at_us DESC LIMIT :limit
"""

# Each call of fold_name takes the GIL, so LIMIT makes SQLite remove the duplicates first.
_PARTIAL_FILTER = """
{column} IN (
    SELECT name FROM (
        SELECT DISTINCT {column} AS name FROM events
        WHERE at_us >= :since AND at_us < :before LIMIT -1
    ) WHERE instr(fold_name(name), :{parameter})
)
"""
_USER_AT_HOST = "user || '@' || host"


class EventDatabase:
    """Appends events to ``events.db``. Not thread-safe."""

    def __init__(self, state_dir: Path) -> None:
        self.path = state_dir / EVENTS_FILE
        self._db: sqlite3.Connection | None = None

    def add(self, events: Sequence[AuditEvent]) -> None:
        """Insert events, pruning old ones at the size limit. Raises OSError or sqlite3.Error."""
        disk = shutil.disk_usage(self.path.parent)
        if disk.free < min(RESERVE_BYTES, disk.total // 10):  # Leave room for more critical data.
            raise OSError(errno.ENOSPC, "The disk is nearly full")
        if not self.path.exists():  # Recreate the file if it was moved or deleted.
            self.close()
        wait_until_thawed(self.path)
        try:
            db = self._db or self._open()
            for start in range(0, len(events), INSERT_BATCH_SIZE):
                batch = events[start : start + INSERT_BATCH_SIZE]
                placeholders = ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?)"] * len(batch))
                # OR IGNORE skips rows already written by an earlier call that failed partway.
                statement = f"INSERT OR IGNORE INTO events VALUES {placeholders}"  # noqa: S608
                values = [*chain.from_iterable(batch)]
                try:
                    db.execute(statement, values)
                except UnicodeEncodeError:
                    db.execute(statement, [*map(_replace_surrogates, values)])
                if _used_bytes(db) > MAX_DATABASE_BYTES:
                    _prune_old_events(db)
        except sqlite3.Error:
            self.close()
            raise

    def close(self) -> None:
        """Close the connection. The next write reopens it."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def _open(self) -> sqlite3.Connection:
        create_private_database(self.path)
        self._db = sqlite3.connect(
            self.path, timeout=1.0, isolation_level=None, check_same_thread=False
        )
        _check_schema_version(self._db)
        self._db.executescript(_SCHEMA)
        return self._db


def _replace_surrogates(value: object) -> object:
    """Make a string valid UTF-8. An event may quote a file name with undecodable bytes."""
    return value.encode(errors="replace").decode() if isinstance(value, str) else value


def _used_bytes(db: sqlite3.Connection) -> int:
    used = "SELECT (page_count - freelist_count) * page_size"
    query = f"{used} FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    return int(db.execute(query).fetchone()[0])


def _prune_old_events(db: sqlite3.Connection) -> None:
    """Shrink the database to 95% of its limit by deleting old events.

    Each pass deletes a tenth of the largest category, so frequent events cannot displace rare ones.
    """
    while _used_bytes(db) > 0.95 * MAX_DATABASE_BYTES:
        rows = db.execute(_SELECT_LARGEST_CATEGORY).fetchall()
        if not rows:
            return
        category, count = rows[0]
        for remaining in range(count // 10 + 1, 0, -DELETE_BATCH_SIZE):
            db.execute(_DELETE_OLDEST, (category, min(remaining, DELETE_BATCH_SIZE)))


def read_events(
    state_dir: Path, query: EventQuery, *, is_search: bool = False
) -> list[dict[str, Any]]:
    """Query the audit database for matching events, newest first. Raises ConfigError.

    With ``is_search``, the user and feature may be part of a name, and accents are ignored.
    """
    path = state_dir / EVENTS_FILE
    statement, names = _build_search(query) if is_search else _build_exact_query(query)
    parameters = {
        **names,
        "kinds": f" {' '.join(query.kinds)} " if query.kinds else "",
        "since": query.since_us,
        "before": query.before_us,
        "limit": query.limit,
    }
    try:
        if EVENTS_FILE not in {entry.name for entry in state_dir.iterdir()}:
            return []
        with closing(sqlite3.connect(path)) as db:
            db.create_function("fold_name", 1, fold_name)
            rows = db.execute(statement, parameters) if _check_schema_version(db) else ()
            return [AuditEvent._make(row)._asdict() for row in paced(rows)]
    except (OSError, sqlite3.Error) as error:
        raise ConfigError(
            f"Cannot read {path}: {getattr(error, 'strerror', error)}.",
            advice="Run this command as the server's user, with the same --state-dir.",
        ) from error


def _build_exact_query(query: EventQuery) -> tuple[str, dict[str, str]]:
    """Return the statement that matches whole names, and its user and feature parameters."""
    statement = _SELECT_EVENTS.format(
        user_filter=f"user GLOB :user OR {_USER_AT_HOST} GLOB :user",
        feature_filter="feature = :feature COLLATE NOCASE",
    )
    user = "".join(map(_char_to_glob, query.user[:_MAX_USER_LENGTH]))
    # Command-line arguments can contain undecodable bytes.
    return statement, {"user": user, "feature": escape_unprintable(query.feature)}


def _build_search(query: EventQuery) -> tuple[str, dict[str, str]]:
    """Return the statement that matches parts of names, and its user and feature parameters."""
    user_column = _USER_AT_HOST if "@" in query.user else "user"
    statement = _SELECT_EVENTS.format(
        user_filter=_PARTIAL_FILTER.format(column=user_column, parameter="user"),
        feature_filter=_PARTIAL_FILTER.format(column="feature", parameter="feature"),
    )
    return statement, {"user": fold_name(query.user), "feature": fold_name(query.feature)}


def read_oldest_event_us(state_dir: Path) -> int:
    """Return the oldest event's timestamp, or `MAX_TIMESTAMP_US` if none can be read."""
    uri = f"{(state_dir / EVENTS_FILE).absolute().as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as db:
        return int(db.execute("SELECT min(at_us) FROM events").fetchone()[0] or MAX_TIMESTAMP_US)
    return MAX_TIMESTAMP_US


def _char_to_glob(char: str) -> str:
    """Translate one character of a user name to a case-insensitive SQLite GLOB pattern.

    Windows user names ignore case, but SQLite's NOCASE only handles ASCII. Spaces and underscores
    match each other, because logs show a space as ``_``.
    """
    if char in _SPACE_CHARS:
        return f"[{_SPACE_CHARS}]"
    if char == "\0" or "\ud800" <= char <= "\udfff":  # SQLite cannot match NUL or surrogates.
        return "\ufffd"
    cases = "".join({form for form in (char, char.lower(), char.upper()) if len(form) == 1})
    return f"[{cases}]" if len(cases) > 1 or char in "*?[" else char


def _check_schema_version(db: sqlite3.Connection) -> int:
    """Return the schema version, which is 0 for a new database. Raises if it is too new."""
    version: int = db.execute("PRAGMA user_version").fetchone()[0]
    if version > SCHEMA_VERSION:
        raise sqlite3.NotSupportedError("the file was created by a newer version of palserver")
    return version
