"""``events.db``: one row for each event, in a file of bounded size. All calls block."""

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
from palserver.events.event import MAX_TIMESTAMP_US, AuditEvent, EventQuery

EVENTS_FILE = "events.db"
SCHEMA_VERSION = 1

LIMIT_BYTES = 100 * 1024 * 1024
"""About a million events."""

RESERVE_BYTES = 64 * 1024 * 1024
"""The last free space of a disk, or the last tenth of a small one, is left to the seats."""

ROWS_AT_ONCE = 100
"""Python's SQLite takes the interpreter's lock again after each statement."""

DROPPED_AT_ONCE = 1_000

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

# A loop of checkouts, or of denials, must not wash out the loans and the administrator's acts.
_SORT = """
CASE WHEN kind IN ('checkout', 'return', 'idle', 'queued', 'dequeued') THEN '' ELSE kind END
"""
_LARGEST = f"""
SELECT {_SORT} AS sort, count(*) FROM events GROUP BY sort
ORDER BY sum(40 + length(feature) + length(user) + length(host) + length(detail)) DESC LIMIT 1
"""  # noqa: S608 - constants
_DROP = f"""
DELETE FROM events WHERE at_us IN (SELECT at_us FROM events WHERE {_SORT} = ? ORDER BY 1 LIMIT ?)
"""  # noqa: S608

_BLANKS = "_ \xa0\u3000"
_LONGEST_NAME = 1_000

_READ = """
SELECT * FROM events WHERE at_us >= :since AND at_us < :before
    AND (:user = '' OR user GLOB :user OR user || '@' || host GLOB :user)
    AND (:feature = '' OR feature = :feature COLLATE NOCASE)
    AND (:kinds = '' OR instr(:kinds, ' ' || kind || ' '))
ORDER BY at_us DESC LIMIT :limit
"""


class EventDatabase:
    """Adds events to the file of a state folder. One thread at a time may use it."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / EVENTS_FILE
        self._db: sqlite3.Connection | None = None

    def add(self, events: Sequence[AuditEvent]) -> None:
        """Add events, and drop old ones at the limit. Raises OSError and sqlite3.Error."""
        disk = shutil.disk_usage(self.path.parent)
        if disk.free < min(RESERVE_BYTES, disk.total // 10):
            raise OSError(errno.ENOSPC, "The disk is nearly full")
        if not self.path.exists():
            self.close()
        try:
            db = self._db or self._open()
            for start in range(0, len(events), ROWS_AT_ONCE):
                some = events[start : start + ROWS_AT_ONCE]
                rows = ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?)"] * len(some))
                # Ignored are those of an earlier call that failed halfway.
                add = f"INSERT OR IGNORE INTO events VALUES {rows}"  # noqa: S608
                values = [*chain.from_iterable(some)]
                try:
                    db.execute(add, values)
                except UnicodeEncodeError:
                    db.execute(add, [*map(_storable, values)])
                if _used_bytes(db) > LIMIT_BYTES:
                    _make_room(db)
        except sqlite3.Error:
            self.close()
            raise

    def close(self) -> None:
        """Close the file."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def _open(self) -> sqlite3.Connection:
        create_private_database(self.path)
        self._db = sqlite3.connect(
            self.path, timeout=1.0, isolation_level=None, check_same_thread=False
        )
        _check_version(self._db)
        self._db.executescript(_SCHEMA)
        return self._db


def _storable(value: object) -> object:
    """A cause may cite the name of a file, which can have bytes that are no text."""
    return value.encode(errors="replace").decode() if isinstance(value, str) else value


def _used_bytes(db: sqlite3.Connection) -> int:
    used = "SELECT (page_count - freelist_count) * page_size"
    query = f"{used} FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    return int(db.execute(query).fetchone()[0])


def _make_room(db: sqlite3.Connection) -> None:
    """Drop the oldest tenth of the sort of events that takes the most space."""
    while _used_bytes(db) > 0.95 * LIMIT_BYTES and (largest := db.execute(_LARGEST).fetchall()):
        ((sort, count),) = largest
        for left in range(count // 10 + 1, 0, -DROPPED_AT_ONCE):
            db.execute(_DROP, (sort, min(left, DROPPED_AT_ONCE)))


def read_events(folder: Path, query: EventQuery) -> list[dict[str, Any]]:
    """Return the members of the events that match, the newest first. Raises ConfigError."""
    path = folder / EVENTS_FILE
    asked = {
        "user": "".join(map(_pattern_of, query.user[:_LONGEST_NAME])),
        # A command line can have bytes that are no text.
        "feature": escape_unprintable(query.feature),
        "kinds": f" {' '.join(query.kinds)} " if query.kinds else "",
        "since": query.since_us,
        "before": query.before_us,
        "limit": query.limit,
    }
    try:
        if EVENTS_FILE not in {each.name for each in folder.iterdir()}:
            return []
        with closing(sqlite3.connect(path)) as db:
            rows = db.execute(_READ, asked) if _check_version(db) else ()
            return [AuditEvent._make(row)._asdict() for row in rows]
    except (OSError, sqlite3.Error) as error:
        raise ConfigError(
            f"Cannot read {path}: {getattr(error, 'strerror', error)}.",
            advice="Run this as the user of the server, and with its --state-dir.",
        ) from error


def read_oldest_event_us(folder: Path) -> int:
    """Return the time of the oldest event; `MAX_TIMESTAMP_US` if none can be read."""
    place = f"{(folder / EVENTS_FILE).absolute().as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(place, uri=True)) as db:
        return int(db.execute("SELECT min(at_us) FROM events").fetchone()[0] or MAX_TIMESTAMP_US)
    return MAX_TIMESTAMP_US


def _pattern_of(char: str) -> str:
    """Logs show a blank as ``_``, and Windows ignores the case of names; SQLite only of A to Z."""
    if char in _BLANKS:
        return f"[{_BLANKS}]"
    if char == "\0" or "\ud800" <= char <= "\udfff":
        return "\ufffd"
    cases = "".join({each for each in (char, char.lower(), char.upper()) if len(each) == 1})
    return f"[{cases}]" if len(cases) > 1 or char in "*?[" else char


def _check_version(db: sqlite3.Connection) -> int:
    version: int = db.execute("PRAGMA user_version").fetchone()[0]
    if version > SCHEMA_VERSION:
        raise sqlite3.NotSupportedError("a newer palserver has written it")
    return version
