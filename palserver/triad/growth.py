"""Carry the seats of a state folder from one server to a triad, and back."""

from __future__ import annotations

import logging
import sqlite3
from contextlib import closing
from pathlib import Path

from palclient.errors import ConfigError
from palclient.platforms.owners import explain_unwritable
from palserver.history.clones import keep_single_past
from palserver.history.file import HOSTS, NAME
from palserver.model.seats import FRESH
from palserver.store import seat_file
from palserver.triad.head import Head, Mark, Meta
from palserver.triad.local_copy import FILE, LocalCopy
from palserver.triad.rows import StoredTable

log = logging.getLogger("palserver")


def open_copy(folder: Path) -> LocalCopy:
    """Return the local copy. Raises ConfigError."""
    try:
        return LocalCopy(folder)
    except (sqlite3.Error, ValueError) as error:
        advice = "Free space on this disk. If a newer palserver has written the file, use that one."
        advice = explain_unwritable(folder, f"{FILE}*") or advice
        raise ConfigError(f"Cannot use {folder / FILE}: {error}.", advice=advice) from error


def _has_content(path: Path) -> bool:
    """``sqlite3 FILE .backup`` leaves an empty file where there was none."""
    return path.exists() and path.stat().st_size > 0


def grow(folder: Path) -> None:
    """Make the seats of a single server, if there was one, the local copy.

    etcd lacks them, so the server brings them in as after a restore.
    """
    path, mark_path = folder / seat_file.NAME, folder / "seats.mark"
    # With its mark, an empty file is a damaged one.
    if not (_has_content(path) or (path.exists() and mark_path.exists())):
        return
    with closing(seat_file.SeatFile(folder)) as single, closing(open_copy(folder)) as copy:
        mark = Mark(term=single.term, token=f"{single.cluster}-{single.term}")
        rows = StoredTable().write(list(single.records()), mark, 0.0, dead_s=0.0)
        for name in (NAME, HOSTS):
            keep_single_past(folder, name, single.cluster)
        copy.replace(rows | Head(mark, Meta(cluster=single.cluster)).rows())
        if copy.problem:
            raise ConfigError(f"{folder}: {copy.problem}")
    mark_path.unlink(missing_ok=True)
    path.replace(folder / f"{seat_file.NAME}.old")
    log.info("The triad takes over the seats of the single server.")


def shrink(folder: Path) -> None:
    """Give a single server the seats in the local copy, if it was one of a triad."""
    if not _has_content(folder / FILE):
        return
    with (
        closing(seat_file.SeatFile(folder, will_adopt=True)) as single,
        closing(open_copy(folder)) as copy,
    ):
        stored = StoredTable()
        stored.read(copy.rows(), FRESH, 0.0)
        try:
            single.adopt(copy.head.meta.cluster or single.cluster, copy.head.mark.term)
            if records := stored.table.records():
                single.write(records)
        except sqlite3.Error as error:
            advice = "Free space on this disk."
            raise ConfigError(f"Cannot write {single.path}: {error}.", advice=advice) from error
    (folder / FILE).replace(folder / f"{FILE}.old")
    log.info("This server takes over the seats of the triad, as it last knew them.")
