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
from palserver.history.clones import keep_single_past
from palserver.history.file import HOSTS, NAME
from palserver.model.seats import FRESH
from palserver.store import seat_file
from palserver.triad.replication.lineage import Lineage, TableMeta, WriteId
from palserver.triad.replication.local_copy import FILE, LocalCopy
from palserver.triad.replication.rows import StoredTable

log = logging.getLogger("palserver")


def open_copy(folder: Path) -> LocalCopy:
    """Open the local copy of the triad's seat table in a state folder. Raises ConfigError."""
    try:
        return LocalCopy(folder)
    except (sqlite3.Error, OSError, ValueError) as error:
        advice = "Free space on this disk. If a newer palserver has written the file, use that one."
        if isinstance(error, OSError):
            advice = "Check that it is a file that the server may write, on a disk with free space."
        advice = explain_unwritable(folder, f"{FILE}*") or advice
        raise ConfigError(f"Cannot use {folder / FILE}: {error}.", advice=advice) from error


def _has_content(path: Path) -> bool:
    """Whether a file exists and is not empty.

    A backup script can leave an empty database file behind: ``sqlite3 FILE .backup`` creates FILE
    if it is missing. Such a file must not be taken for a seat table.
    """
    return path.exists() and path.stat().st_size > 0


def grow(folder: Path) -> None:
    """Move the seats of a former single server, if there was one, into the triad's local copy.

    ``folder`` is the state folder. When the server later connects to etcd, it finds that etcd lacks
    these seats, and writes them there before any server grants a seat.
    """
    path = folder / seat_file.NAME
    mark_path = folder / seat_file.MARK_NAME
    # An empty seats.db beside a seats.mark is a damaged one, and `SeatFile` must report it.
    if not (_has_content(path) or (path.exists() and mark_path.exists())):
        return
    with closing(seat_file.SeatFile(folder)) as single, closing(open_copy(folder)) as copy:
        write_id = WriteId(term=single.term, token=f"{single.cluster}-{single.term}")
        rows = StoredTable().write(list(single.records()), write_id, 0.0, dead_s=0.0)
        for name in (NAME, HOSTS):
            keep_single_past(folder, name, single.cluster)
        copy.replace(rows | Lineage(write_id, TableMeta(cluster=single.cluster)).rows())
        if copy.problem:
            raise ConfigError(f"{folder}: {copy.problem}")
    mark_path.unlink(missing_ok=True)
    path.replace(folder / f"{seat_file.NAME}.old")
    log.info("The triad takes over the seats of the single server.")


def shrink(folder: Path) -> None:
    """When a server of a triad becomes a single server, carry its held seats over.

    The seats move from ``triad.db`` in the state ``folder`` into the single server's seat file.
    Nothing happens if there is no ``triad.db``.
    """
    if not _has_content(folder / FILE):
        return
    with (
        closing(seat_file.SeatFile(folder, will_adopt=True)) as single,
        closing(open_copy(folder)) as copy,
    ):
        stored = StoredTable()
        stored.read(copy.rows(), FRESH, 0.0)
        try:
            single.adopt(copy.lineage.meta.cluster or single.cluster, copy.lineage.last_write.term)
            if records := stored.table.records():
                single.write(records)
        except sqlite3.Error as error:
            advice = "Free space on this disk."
            raise ConfigError(f"Cannot write {single.path}: {error}.", advice=advice) from error
    (folder / FILE).replace(folder / f"{FILE}.old")
    log.info("This server takes over the seats of the triad, as it last knew them.")
