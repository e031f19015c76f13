"""``triad.db``, the local copy of the seat table from which etcd is repaired after data loss."""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Mapping
from pathlib import Path

from palclient.platforms.files import create_private_database
from palserver import clock
from palserver.config.etcd_mode import SEATS_FILE
from palserver.triad.replication.lineage import LAST_WRITE_KEY, META_KEY, SeatTableLineage
from palserver.triad.replication.rows import Rows

LOCAL_COPY_FILE = SEATS_FILE
RETRY_INTERVAL_S = 5.0

log = logging.getLogger("palserver")


class LocalSeatTableCopy:
    """A copy of the seat table's etcd keys and values (*rows*) in an SQLite file.

    The copy is needed only if etcd loses data, so writes are not synced to disk, and a failed write
    only causes a warning. Opening raises sqlite3.Error or OSError, or ValueError if a newer release
    wrote the file.

    Attributes:
        lineage: The copy's write history, including buffered writes.
        write_error: A warning if the last write failed, and otherwise empty.
    """

    def __init__(self, state_dir: Path) -> None:
        """Open the local copy of the seat table, replacing a corrupt file with an empty one."""
        self._path = state_dir / LOCAL_COPY_FILE
        # Changes that are not on disk yet.
        self._unsaved: Rows = {}
        # The keys on disk. They are tracked here because a failing disk may be unreadable too.
        self._saved_keys: set[str] = set()
        # Whether the next write must first delete all existing rows.
        self._needs_truncate = False
        self._retry_at = 0.0
        self.write_error = ""
        try:
            self.lineage = self._open()
        except sqlite3.OperationalError:
            # A locked file or a full disk is not corruption, so keep the file.
            raise
        except sqlite3.DatabaseError as error:
            log.warning("%s is damaged (%s) and will be rebuilt from etcd.", self._path, error)
            self.close()
            self._path.replace(self._path.with_suffix(".damaged"))
            self.lineage = self._open()

    def _open(self) -> SeatTableLineage:
        create_private_database(self._path)
        self._db = sqlite3.connect(self._path)
        self._db.executescript(
            "PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;"
            "CREATE TABLE IF NOT EXISTS rows (key TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID"
        )
        (integrity,) = self._db.execute("PRAGMA quick_check(1)").fetchone()
        if integrity != "ok":
            raise sqlite3.DatabaseError(integrity)
        self._saved_keys = {key for (key,) in self._db.execute("SELECT key FROM rows")}
        cursor = self._db.execute(
            "SELECT * FROM rows WHERE key IN (?, ?)", (LAST_WRITE_KEY, META_KEY)
        )
        return SeatTableLineage().with_changes(dict(cursor))

    def rows(self) -> dict[str, bytes]:
        """Return all keys and values, including buffered changes."""
        saved = {} if self._needs_truncate else dict(self._db.execute("SELECT * FROM rows"))
        return {key: value for key, value in (saved | self._unsaved).items() if value}

    def replace(self, rows: Mapping[str, bytes | None]) -> None:
        """Replace the entire contents with ``rows``."""
        self._unsaved = {}
        self._saved_keys = set()
        self._needs_truncate = True
        self.update(rows)

    def update(self, rows: Mapping[str, bytes | None]) -> None:
        """Save seat table changes to the local database. A value of None deletes the key.

        If the write fails, the changes are buffered and retried on a later update. None may be
        discarded, because a repair of etcd trusts `rows` to match `lineage`. The buffer is still
        bounded: it holds at most the current rows, and a deletion for each row on disk.
        """
        self.lineage = self.lineage.with_changes(rows)
        for key, value in rows.items():
            if value or key in self._saved_keys:
                self._unsaved[key] = value
            else:
                self._unsaved.pop(key, None)
        if clock.elapsed_s() < self._retry_at:
            return
        try:
            self._save(self._unsaved)
        except sqlite3.Error as error:
            self._retry_at = clock.elapsed_s() + RETRY_INTERVAL_S
            self.write_error = (
                f"Cannot write the local copy of the seat table ({error}). Check the server's disk."
            )
        else:
            self._unsaved = {}
            self._needs_truncate = False
            self.write_error = ""

    def _save(self, rows: Rows) -> None:
        deleted_keys = [key for key, value in rows.items() if value is None]
        new_rows = {key: value for key, value in rows.items() if value}
        with self._db as db:
            if self._needs_truncate:
                db.execute("DELETE FROM rows")
            db.executemany("DELETE FROM rows WHERE key = ?", [(key,) for key in deleted_keys])
            db.executemany("REPLACE INTO rows VALUES (?, ?)", new_rows.items())
        self._saved_keys.difference_update(deleted_keys)
        self._saved_keys.update(new_rows)

    def close(self) -> None:
        """Close the database."""
        self._db.close()
