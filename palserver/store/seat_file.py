"""``seats.db``: the SQLite database with the cluster ID, the term and the seat table.

SQLite treats a missing file as empty, silently drops a corrupt write-ahead log, and does not detect
corruption within a row. Each row therefore has a checksum, and the marker file ``seats.mark`` holds
the version of the last commit. The marker is not synced: a power failure can only leave it too low.
"""

from __future__ import annotations

import logging
import os
import secrets
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from pathlib import Path
from zlib import crc32

from palclient.errors import ConfigError
from palclient.platforms.files import create_private_database, open_private
from palclient.platforms.ownership import explain_unwritable
from palserver import clock
from palserver.model.json_fields import from_json, to_json
from palserver.model.record_codec import record_from_json, record_to_json
from palserver.model.seats import (
    INITIAL_VERSION,
    MAX_TOMBSTONES,
    CheckoutTombstone,
    Record,
    RecordVersion,
)
from palserver.state_dir.freeze import wait_until_thawed

SEATS_FILE = "seats.db"
MARK_FILE = "seats.mark"
SCHEMA_VERSION = 1

SCHEMA = f"""
CREATE TABLE cluster (id TEXT NOT NULL, term INTEGER NOT NULL, created_s REAL NOT NULL, spare BLOB);
CREATE TABLE seats (
    feature TEXT, number INTEGER, record BLOB NOT NULL, crc INTEGER NOT NULL,
    PRIMARY KEY (feature, number)
) WITHOUT ROWID;
CREATE TABLE returned (number INTEGER PRIMARY KEY, record BLOB NOT NULL, crc INTEGER NOT NULL);
PRAGMA user_version = {SCHEMA_VERSION};
"""

SPARE_BYTES = 64 * 1024
"""Padding written with each new term, so that one only starts if there is room for grants too."""

TERMS_SKIPPED_ON_RESTORE = 1_000
"""Clients ignore a term below one that they have seen, so a restored backup must skip ahead."""

SECONDS_PER_TERM = 120
"""A new term is at least the database's age divided by this.

Reverting a machine to a snapshot also reverts ``seats.mark``, so only the clock can push the term
past those that clients have already seen.
"""

MAX_CLOCK_TERM = 8_000_000
"""The cap on clock-derived terms, so that they fit into a grant's ``seq``."""

INSERT_BATCH_SIZE = 50
"""Rows per statement. The statements for all sizes must fit into sqlite3's cache of 128."""

PRUNE_BATCH_SIZE = 100
LOCK_TIMEOUT_S = 1.0

log = logging.getLogger("palserver")


class SeatDatabase:
    """The seat database of a state directory. All methods block, and must not overlap."""

    def __init__(self, state_dir: Path, *, for_import: bool = False) -> None:
        """Open or create the seat database, and start a new term as master.

        Raises ConfigError if it is corrupt, unwritable or from a newer release. Set ``for_import``
        if seats will be imported, so that a new database is not logged as a loss of seats.
        """
        self._for_import = for_import
        self.path = state_dir / SEATS_FILE
        self._commit_marker_path = state_dir / MARK_FILE
        self._inserts_since_prune = PRUNE_BATCH_SIZE
        with self._translate_errors(), ExitStack() as cleanup:
            # A separate marker file records the last commit, so that data loss can be detected.
            self._last_commit = self._read_commit_marker()
            create_private_database(self.path)
            if self._last_commit is not None and not self.path.stat().st_size:
                raise ValueError("it is missing or empty")
            self._db = sqlite3.connect(self.path, timeout=LOCK_TIMEOUT_S, check_same_thread=False)
            cleanup.callback(self._db.close)
            self.cluster, self.term = self._load_or_create_cluster()
            self.begin_term()
            self._commit_marker_fd = open_private(self._commit_marker_path, os.O_RDWR | os.O_CREAT)
            cleanup.pop_all()

    def begin_term(self) -> None:
        """Advance and persist the master's term number. Raises sqlite3.Error."""
        wait_until_thawed(self.path)
        # On a full disk, a checkpoint can make room by letting SQLite reuse its write-ahead log.
        with suppress(sqlite3.OperationalError):
            self._db.execute("PRAGMA wal_checkpoint")
        # A lower bound based on the database's age keeps terms rising after a VM rollback.
        term = max(self.term + 1, self._min_term_for_age())
        with self._db:
            # The padding makes this fail unless the disk has room for further writes.
            update = "UPDATE cluster SET term = ?, spare = randomblob(?)"
            self._db.execute(update, (term, SPARE_BYTES))
        self.term = term

    def adopt_cluster(self, cluster: str, term: int) -> None:
        """Adopt a triad's cluster ID and term to keep its clients. Raises sqlite3.Error."""
        self.cluster = cluster
        self.term = max(self.term, term)
        with self._db:
            self._db.execute("UPDATE cluster SET id = ?, term = ?", (self.cluster, self.term))

    def records(self) -> Iterator[Record]:
        """Verify and yield all stored records. Raises ConfigError if any are corrupt or lost."""
        newest = INITIAL_VERSION
        with self._translate_errors():
            (check_result,) = self._db.execute("PRAGMA quick_check(1)").fetchone()
            if check_result != "ok":
                raise ValueError(check_result.splitlines()[-1])
            query = "SELECT record, crc FROM seats UNION ALL SELECT record, crc FROM returned"
            for content, crc in self._db.execute(query):
                if not isinstance(content, bytes) or crc32(content) != crc:
                    raise ValueError("a record does not match its checksum")
                record = record_from_json(from_json(content))
                newest = max(newest, record.version)
                yield record
            # SQLite silently drops a corrupt write-ahead log, so check for the last known commit.
            if newest < (self._last_commit or INITIAL_VERSION):
                raise ValueError("the newest records are missing")

    def write(self, records: Sequence[Record]) -> None:
        """Durably commit records with checksums, and prune old tombstones. Raises sqlite3.Error."""
        seats = []
        tombstones = []
        for record in records:
            content = to_json(record_to_json(record)).encode("ascii")
            if isinstance(record, CheckoutTombstone):
                tombstones.append((content, crc32(content)))
            else:
                seats.append((record.feature, record.index, content, crc32(content)))
        wait_until_thawed(self.path)
        with self._db as db:
            self._insert_rows("REPLACE INTO seats", "(?, ?, ?, ?)", seats)
            self._insert_rows("INSERT INTO returned", "(NULL, ?, ?)", tombstones)
            self._inserts_since_prune += len(tombstones)
            if self._inserts_since_prune >= PRUNE_BATCH_SIZE:
                self._inserts_since_prune = 0
                db.execute(
                    "DELETE FROM returned WHERE number <= (SELECT max(number) FROM returned) - ?",
                    (MAX_TOMBSTONES,),
                )
        # Record the version in a separate marker file, so that lost commits can be detected.
        self._last_commit = records[-1].version
        with suppress(OSError):
            os.lseek(self._commit_marker_fd, 0, os.SEEK_SET)
            os.write(self._commit_marker_fd, b"%16d %16d\n" % self._last_commit)

    def _insert_rows(self, command: str, row_sql: str, rows: Sequence[Sequence[object]]) -> None:
        """Insert rows in order. ``executemany`` would interrupt the event loop after each one."""
        for start in range(0, len(rows), INSERT_BATCH_SIZE):
            batch = rows[start : start + INSERT_BATCH_SIZE]
            statement = f"{command} VALUES {', '.join([row_sql] * len(batch))}"
            self._db.execute(statement, [*chain.from_iterable(batch)])

    def close(self) -> None:
        """Close the files."""
        self._db.close()
        os.close(self._commit_marker_fd)

    def _read_commit_marker(self) -> RecordVersion | None:
        """Return the last commit's version from the marker file, or None if there is no file."""
        try:
            term, op = map(int, self._commit_marker_path.read_bytes().split())
        except FileNotFoundError:
            return None
        except ValueError:
            return INITIAL_VERSION
        return RecordVersion(term, op)

    def _load_or_create_cluster(self) -> tuple[str, int]:
        """Return the cluster ID and the last term, initializing the database if it is new."""
        (version,) = self._db.execute("PRAGMA user_version").fetchone()
        if version > SCHEMA_VERSION:
            raise ConfigError(
                f"{self.path} uses format {version}, but this release only supports format"
                f" {SCHEMA_VERSION}.",
                advice="Install the newer palserver release that wrote it.",
            )
        # Without fullfsync, macOS leaves commits in the drive's cache.
        self._db.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;"
        )
        # A statement with many rows would otherwise need a writable temporary directory.
        self._db.execute("PRAGMA temp_store = MEMORY")
        if version == 0 and self._last_commit is None:
            return self._create_cluster(), 0
        ((cluster, term),) = self._db.execute("SELECT id, term FROM cluster")
        if self._last_commit is None:
            # No commit marker file means a restore. Skip the terms that clients may have seen.
            log.warning("Treating %s as a restored backup: any later grants are lost.", self.path)
            term = max(term, self._min_term_for_age()) + TERMS_SKIPPED_ON_RESTORE
        return cluster, term

    def _create_cluster(self) -> str:
        """Create the schema in a new database, and return its random cluster ID."""
        cluster = secrets.token_hex(16)
        with self._db:
            self._db.executescript(f"BEGIN; {SCHEMA}")
            insert = "INSERT INTO cluster VALUES (?, 0, ?, NULL)"
            self._db.execute(insert, (cluster, clock.wall_s()))
        # If a server has run here before, its database has been lost, which deserves a warning.
        has_run_before = self.path.with_name("history.db").exists()
        level = logging.WARNING if has_run_before else logging.INFO
        if not self._for_import:
            log.log(level, "Created %s: no seats are checked out or borrowed.", self.path)
        return cluster

    def _min_term_for_age(self) -> int:
        (created_s,) = self._db.execute("SELECT created_s FROM cluster").fetchone()
        return min(int(clock.wall_s() - created_s) // SECONDS_PER_TERM, MAX_CLOCK_TERM)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Convert database errors to ConfigError, distinguishing disk problems from corruption."""
        try:
            yield
        except ConfigError:
            raise
        except (OSError, ValueError, sqlite3.Error) as error:
            code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
            is_intact = code not in {
                sqlite3.SQLITE_ERROR,
                sqlite3.SQLITE_CORRUPT,
                sqlite3.SQLITE_NOTADB,
            }
            if is_intact or isinstance(error, OSError):
                advice = explain_unwritable(self.path.parent, "seats.*")
                if not advice and code == sqlite3.SQLITE_BUSY:
                    advice = (
                        "Close any program that has the file open, and keep the state directory on"
                        " a local disk."
                    )
                advice = advice or "Free up disk space, or check the disk for errors."
                raise ConfigError(f"Cannot use {self.path}: {error}.", advice=advice) from error
            raise ConfigError(
                f"{self.path} is damaged: {error}.",
                advice="Move the seats.* files out of this directory, and restore seats.db from a"
                " backup. Without a backup, the server starts empty: running applications reclaim"
                " their seats, but borrowed seats are no longer counted.",
            ) from error
