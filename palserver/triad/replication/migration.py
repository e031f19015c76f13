"""Keep the held seats when a single server becomes part of a triad, or the other way round.

The two kinds of server store their seats in different files of the state folder. This module moves
the seats from one file to the other.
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
    """Open the local copy of the triad's seat table in a state folder. Raises ConfigError."""
    try:
        return LocalSeatTableCopy(state_dir)
    except (sqlite3.Error, OSError, ValueError) as error:
        advice = "Free space on this disk. If a newer palserver has written the file, use that one."
        if isinstance(error, OSError):
            advice = "Check that it is a file that the server may write, on a disk with free space."
        advice = explain_unwritable(state_dir, f"{LOCAL_COPY_FILE}*") or advice
        raise ConfigError(
            f"Cannot use {state_dir / LOCAL_COPY_FILE}: {error}.", advice=advice
        ) from error


def _has_content(path: Path) -> bool:
    """Whether a file exists and is not empty.

    A backup script can leave an empty database file behind: ``sqlite3 FILE .backup`` creates FILE
    if it is missing. Such a file must not be taken for a seat table.
    """
    return path.exists() and path.stat().st_size > 0


def migrate_to_triad(state_dir: Path) -> None:
    """Move the seats of a former single server, if there was one, into the triad's local copy.

    ``folder`` is the state folder. When the server later connects to etcd, it finds that etcd lacks
    these seats, and writes them there before any server grants a seat.
    """
    path = state_dir / seat_file.SEATS_FILE
    mark_path = state_dir / seat_file.MARK_FILE
    # An empty seats.db beside a seats.mark is a damaged one, and `SeatFile` must report it.
    if not (_has_content(path) or (path.exists() and mark_path.exists())):
        return
    with (
        closing(seat_file.SeatDatabase(state_dir)) as single,
        closing(open_local_copy(state_dir)) as copy,
    ):
        write_id = WriteId(term=single.term, token=f"{single.cluster}-{single.term}")
        rows = SeatTableCache().apply_records(
            list(single.records()), write_id, 0.0, retired_id_ttl_s=0.0
        )
        for name in (HISTORY_FILE, HOSTS_FILE):
            snapshot_standalone_history(state_dir, name, single.cluster)
        copy.replace(
            rows | SeatTableLineage(write_id, SeatTableMetadata(cluster=single.cluster)).to_rows()
        )
        if copy.write_error:
            raise ConfigError(f"{state_dir}: {copy.write_error}")
    mark_path.unlink(missing_ok=True)
    path.replace(state_dir / f"{seat_file.SEATS_FILE}.old")
    log.info("The triad takes over the seats of the single server.")


def migrate_to_standalone(state_dir: Path) -> None:
    """When a server of a triad becomes a single server, carry its held seats over.

    The seats move from ``triad.db`` in the state ``folder`` into the single server's seat file.
    Nothing happens if there is no ``triad.db``.
    """
    if not _has_content(state_dir / LOCAL_COPY_FILE):
        return
    with (
        closing(seat_file.SeatDatabase(state_dir, for_import=True)) as single,
        closing(open_local_copy(state_dir)) as copy,
    ):
        stored = SeatTableCache()
        stored.apply_rows(copy.rows(), INITIAL_VERSION, 0.0)
        try:
            single.adopt_cluster(
                copy.lineage.meta.cluster or single.cluster, copy.lineage.last_write.term
            )
            if records := stored.table.records():
                single.write(records)
        except sqlite3.Error as error:
            advice = "Free space on this disk."
            raise ConfigError(f"Cannot write {single.path}: {error}.", advice=advice) from error
    (state_dir / LOCAL_COPY_FILE).replace(state_dir / f"{LOCAL_COPY_FILE}.old")
    log.info("This server takes over the seats of the triad, as it last knew them.")
