"""``seats.db``: the cluster id, the term and the seat table in SQLite.

SQLite takes a missing file for an empty one, drops a damaged write-ahead log without an error, and
does not notice a changed byte in a row. So each row has a checksum, and ``seats.mark`` has the
version of the last commit. The mark is not flushed: after a power cut it is only too low.
"""

from __future__ import annotations

import logging
import os
import secrets
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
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
"""Written with a new term, which so begins only if there is room for grants as well."""

TERMS_SKIPPED_ON_RESTORE = 1_000
"""Skipped after a restore from a backup: clients ignore a term below one that they have seen."""

SECONDS_PER_TERM = 120
"""A new term is at least the file's age in these units.

A machine that is reset to a snapshot has an old ``seats.mark`` too, so only the clock can tell that
clients have seen later terms.
"""

MAX_CLOCK_TERM = 8_000_000
"""The highest term that the clock can cause. A grant's number, ``seq``, has room for it."""

PRUNE_BATCH_SIZE = 100
LOCK_TIMEOUT_S = 1.0

log = logging.getLogger("palserver")


class SeatDatabase:
    """The database of a state folder, opened in a new term. All calls block.

    Raises ConfigError if it is damaged, from a later version, or cannot be written.
    ``will_adopt`` says that the caller brings seats, so a new file is no loss to report.
    """

    def __init__(self, folder: Path, *, for_import: bool = False) -> None:
        self._for_import = for_import
        self.path = folder / SEATS_FILE
        self._mark_path = folder / MARK_FILE
        self._inserts_since_prune = PRUNE_BATCH_SIZE
        with self._translate_errors(), ExitStack() as opened:
            self._last_commit = self._read_mark()
            create_private_database(self.path)
            if self._last_commit is not None and not self.path.stat().st_size:
                raise ValueError("it is missing or empty")
            self._db = sqlite3.connect(self.path, timeout=LOCK_TIMEOUT_S)
            opened.callback(self._db.close)
            self.cluster, self.term = self._load_or_create_cluster()
            self.begin_term()
            self._mark_fd = open_private(self._mark_path, os.O_RDWR | os.O_CREAT)
            opened.pop_all()

    def begin_term(self) -> None:
        """Raise the stored term. Raises sqlite3.Error."""
        # On a full disk this can make room: the log is then written from its start again.
        with suppress(sqlite3.OperationalError):
            self._db.execute("PRAGMA wal_checkpoint")
        term = max(self.term + 1, self._min_term_for_age())
        with self._db:
            update = "UPDATE cluster SET term = ?, spare = randomblob(?)"
            self._db.execute(update, (term, SPARE_BYTES))
        self.term = term

    def adopt_cluster(self, cluster: str, term: int) -> None:
        """Take over a triad's cluster id and term, for its clients. Raises sqlite3.Error."""
        self.cluster, self.term = cluster, max(self.term, term)
        with self._db:
            self._db.execute("UPDATE cluster SET id = ?, term = ?", (self.cluster, self.term))

    def records(self) -> Iterator[Record]:
        """Yield all records. Raises ConfigError if one is damaged or missing."""
        newest = INITIAL_VERSION
        with self._translate_errors():
            (verdict,) = self._db.execute("PRAGMA quick_check(1)").fetchone()
            if verdict != "ok":
                raise ValueError(verdict.splitlines()[-1])
            query = "SELECT record, crc FROM seats UNION ALL SELECT record, crc FROM returned"
            for content, crc in self._db.execute(query):
                if not isinstance(content, bytes) or crc32(content) != crc:
                    raise ValueError("a record does not match its checksum")
                record = record_from_json(from_json(content))
                newest = max(newest, record.version)
                yield record
            if newest < (self._last_commit or INITIAL_VERSION):
                raise ValueError("it lacks the newest records")

    def write(self, records: Sequence[Record]) -> None:
        """Write records in one transaction, and flush it. Raises sqlite3.Error."""
        seats = []
        returned = []
        for record in records:
            content = to_json(record_to_json(record)).encode("ascii")
            if isinstance(record, CheckoutTombstone):
                returned.append((content, crc32(content)))
            else:
                seats.append((record.feature, record.index, content, crc32(content)))
        with self._db as db:
            db.executemany("REPLACE INTO seats VALUES (?, ?, ?, ?)", seats)
            db.executemany("INSERT INTO returned VALUES (NULL, ?, ?)", returned)
            self._inserts_since_prune += len(returned)
            if self._inserts_since_prune >= PRUNE_BATCH_SIZE:
                self._inserts_since_prune = 0
                db.execute(
                    "DELETE FROM returned WHERE number <= (SELECT max(number) FROM returned) - ?",
                    (MAX_TOMBSTONES,),
                )
        self._last_commit = records[-1].version
        with suppress(OSError):
            os.lseek(self._mark_fd, 0, os.SEEK_SET)
            os.write(self._mark_fd, b"%16d %16d\n" % self._last_commit)

    def close(self) -> None:
        """Close the files."""
        self._db.close()
        os.close(self._mark_fd)

    def _read_mark(self) -> RecordVersion | None:
        """Return the version of the last commit, by ``seats.mark``; None without that file."""
        try:
            term, op = map(int, self._mark_path.read_bytes().split())
        except FileNotFoundError:
            return None
        except ValueError:
            return INITIAL_VERSION
        return RecordVersion(term, op)

    def _load_or_create_cluster(self) -> tuple[str, int]:
        """Return the cluster id and the last term. A new file gets its tables first."""
        (version,) = self._db.execute("PRAGMA user_version").fetchone()
        if version > SCHEMA_VERSION:
            raise ConfigError(
                f"{self.path} has format {version}, and this palserver reads {SCHEMA_VERSION}.",
                advice="Install the newer palserver that wrote it.",
            )
        # Without fullfsync, macOS leaves a commit in the cache of the drive.
        self._db.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;"
        )
        if version == 0 and self._last_commit is None:
            cluster = secrets.token_hex(16)
            with self._db:
                self._db.executescript(f"BEGIN; {SCHEMA}")
                insert = "INSERT INTO cluster VALUES (?, 0, ?, NULL)"
                self._db.execute(insert, (cluster, clock.wall_s()))
            was_used = self.path.with_name("history.db").exists()
            level = logging.WARNING if was_used else logging.INFO
            if not self._for_import:
                log.log(level, "Created %s: no seat is held or borrowed.", self.path)
            return cluster, 0
        ((cluster, term),) = self._db.execute("SELECT id, term FROM cluster")
        if self._last_commit is None:
            log.warning("%s is taken as a backup: any later grants are forgotten.", self.path)
            term = max(term, self._min_term_for_age()) + TERMS_SKIPPED_ON_RESTORE
        return cluster, term

    def _min_term_for_age(self) -> int:
        (created_s,) = self._db.execute("SELECT created_s FROM cluster").fetchone()
        return min(int(clock.wall_s() - created_s) // SECONDS_PER_TERM, MAX_CLOCK_TERM)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Turn an error into a ConfigError that tells a damaged file from an unusable disk."""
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
                advice = advice or "Free space on this disk, or repair it."
                raise ConfigError(f"Cannot use {self.path}: {error}.", advice=advice) from error
            raise ConfigError(
                f"{self.path} is damaged: {error}.",
                advice="Move the files seats.* out of this folder, and restore seats.db from a"
                " backup. Without one the server starts empty: running programs claim their seats"
                " again, but borrowed seats are no longer counted.",
            ) from error
