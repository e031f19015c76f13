"""Preserve held seats when a standalone server joins a triad, or the reverse.

The two modes store seats in different files in the state directory.
"""

from __future__ import annotations

import logging
import sqlite3
from contextlib import closing
from pathlib import Path

from palclient.errors import ConfigError
from palclient.platforms.ownership import explain_unwritable
from palserver.history.clones import snapshot_standalone_history
from palserver.history.file import HISTORY_FILE, HOSTS_FILE
from palserver.model.seats import INITIAL_VERSION
from palserver.store import seat_file
from palserver.triad.replication.lineage import SeatTableLineage, SeatTableMetadata, WriteId
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE, LocalSeatTableCopy
from palserver.triad.replication.rows import SeatTableCache

log = logging.getLogger("palserver")


def open_local_copy(state_dir: Path) -> LocalSeatTableCopy:
    """Open the local copy of the seat table, or raise ConfigError with advice on the fix."""
    try:
        return LocalSeatTableCopy(state_dir)
    except (sqlite3.Error, OSError, ValueError) as error:
        advice = "Free up disk space. If a newer palserver wrote the file, use that release."
        if isinstance(error, OSError):
            advice = "Check that the path is a writable file and that the disk is not full."
        advice = explain_unwritable(state_dir, f"{LOCAL_COPY_FILE}*") or advice
        raise ConfigError(
            f"Cannot use {state_dir / LOCAL_COPY_FILE}: {error}.", advice=advice
        ) from error


def _has_content(path: Path) -> bool:
    """Whether a file exists and is not empty.

    ``sqlite3 FILE .backup`` creates FILE if it is missing, so a backup script can leave an empty
    file that must not be mistaken for a seat table.
    """
    return path.exists() and path.stat().st_size > 0


def migrate_to_triad(state_dir: Path) -> None:
    """Keep the checked-out seats when a single server becomes part of a three-server cluster.

    They move from its SQLite database to its on-disk copy of the etcd data. On connecting, the
    server finds that etcd is missing them, and uploads them before the cluster grants any seats.
    """
    path = state_dir / seat_file.SEATS_FILE
    marker_path = state_dir / seat_file.MARK_FILE
    # The marker shows that the database was in use. If it is now empty, open it to report that.
    has_database = _has_content(path) or (path.exists() and marker_path.exists())
    if not has_database:
        return
    with (
        closing(seat_file.SeatDatabase(state_dir)) as database,
        closing(open_local_copy(state_dir)) as local_copy,
    ):
        # Convert the seats to etcd rows, as if a master had stored them all in one write.
        write_id = WriteId(term=database.term, token=f"{database.cluster}-{database.term}")
        rows = SeatTableCache().apply_records(
            list(database.records()), write_id, now=0.0, tombstone_ttl_s=0.0
        )
        for name in (HISTORY_FILE, HOSTS_FILE):
            snapshot_standalone_history(state_dir, name, database.cluster)
        lineage = SeatTableLineage(write_id, SeatTableMetadata(cluster=database.cluster))
        local_copy.replace(rows | lineage.to_rows())
        if local_copy.write_error:
            raise ConfigError(f"{state_dir}: {local_copy.write_error}")
    marker_path.unlink(missing_ok=True)
    path.replace(state_dir / f"{seat_file.SEATS_FILE}.old")
    log.info("Migrated the standalone server's seats to the triad.")


def migrate_to_standalone(state_dir: Path) -> None:
    """Move the seats in ``triad.db``, if it exists, into the standalone server's database.

    The cluster ID and term carry over too, so that clients keep their seats.
    """
    if not _has_content(state_dir / LOCAL_COPY_FILE):
        return
    with (
        closing(seat_file.SeatDatabase(state_dir, for_import=True)) as database,
        closing(open_local_copy(state_dir)) as local_copy,
    ):
        cache = SeatTableCache()
        cache.apply_rows(local_copy.rows(), INITIAL_VERSION, now=0.0)
        try:
            database.adopt_cluster(
                local_copy.lineage.meta.cluster or database.cluster,
                local_copy.lineage.last_write.term,
            )
            if records := cache.table.records():
                database.write(records)
        except sqlite3.Error as error:
            advice = "Free up disk space."
            raise ConfigError(f"Cannot write {database.path}: {error}.", advice=advice) from error
    (state_dir / LOCAL_COPY_FILE).replace(state_dir / f"{LOCAL_COPY_FILE}.old")
    log.info("Migrated the triad's last known seats to this standalone server.")
