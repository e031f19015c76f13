"""The file ``triad.db``: each server's local copy of the seat table.

If etcd loses data, the seats are written back to it from this file.
"""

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
MAX_UNSAVED_ROWS = 500_000
"""How many changes to the seat table may wait in memory while ``triad.db`` cannot be written.

Beyond that, the file is no longer updated until the server restarts.
"""

log = logging.getLogger("palserver")


class LocalSeatTableCopy:
    """A copy of the seat table's etcd keys and values (*rows*) in an SQLite file.

    The copy is needed only when etcd loses data. So writes do not wait for the disk, and a write
    that fails only causes a warning. Opening raises sqlite3.Error or OSError, or ValueError if a
    newer release has written the file.

    Attributes:
        lineage: Which of the master's writes the copy has, including those not yet on disk.
        problem: Why the last write to the file failed; empty if it did not.
    """

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / LOCAL_COPY_FILE
        # The changes that the file lacks; None once there were too many.
        self._unsaved: Rows | None = {}
        # Whether the next write must first delete all rows of the file.
        self._needs_truncate = False
        self._retry_at = 0.0
        self.write_error = ""
        try:
            self.lineage = self._open()
        except sqlite3.OperationalError:
            # A locked file or a full disk is no damage, so the copy must not be put aside.
            raise
        except sqlite3.DatabaseError as error:
            log.warning("%s is damaged (%s). It is copied from etcd again.", self._path, error)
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
        (verdict,) = self._db.execute("PRAGMA quick_check(1)").fetchone()
        if verdict != "ok":
            raise sqlite3.DatabaseError(verdict)
        found = self._db.execute(
            "SELECT * FROM rows WHERE key IN (?, ?)", (LAST_WRITE_KEY, META_KEY)
        )
        return SeatTableLineage().with_changes(dict(found))

    def rows(self) -> dict[str, bytes]:
        """Return all etcd keys and values in the local copy, even those not yet on disk."""
        saved = {} if self._needs_truncate else dict(self._db.execute("SELECT * FROM rows"))
        return {key: value for key, value in (saved | (self._unsaved or {})).items() if value}

    def replace(self, rows: Mapping[str, bytes | None]) -> None:
        """Replace all rows in the local copy of the seat table by ``rows``."""
        self._unsaved = {}
        self._needs_truncate = True
        self.update(rows)

    def update(self, rows: Mapping[str, bytes | None]) -> None:
        """Write changes of the seat table to the local copy's file.

        ``rows`` maps etcd keys to their new values; None deletes a key. If the file cannot be
        written, the changes stay in memory, and are written with a later update.
        """
        self.lineage = self.lineage.with_changes(rows)
        if self._unsaved is None:
            return
        self._unsaved.update(rows)
        if clock.elapsed_s() < self._retry_at:
            return
        try:
            self._save(self._unsaved)
        except sqlite3.Error as error:
            self._retry_at = clock.elapsed_s() + RETRY_INTERVAL_S
            self.write_error = (
                f"Its copy of the seat table is not written ({error}). Check its disk."
            )
            if len(self._unsaved) > MAX_UNSAVED_ROWS:
                self._unsaved = None
                self._needs_truncate = False
                self.write_error += " Then restart the server."
        else:
            self._unsaved = {}
            self._needs_truncate = False
            self.write_error = ""

    def _save(self, rows: Rows) -> None:
        with self._db as db:
            if self._needs_truncate:
                db.execute("DELETE FROM rows")
            gone = [(key,) for key, value in rows.items() if value is None]
            db.executemany("DELETE FROM rows WHERE key = ?", gone)
            db.executemany(
                "REPLACE INTO rows VALUES (?, ?)", [row for row in rows.items() if row[1]]
            )

    def close(self) -> None:
        """Close the database."""
        self._db.close()
