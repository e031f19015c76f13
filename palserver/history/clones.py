"""Count the past of a single server once, although each of its clones brings it into a triad.

A server that grows into a triad keeps a copy of its history as it was then. Copies with the same
origin come from clones, and a report subtracts what they repeat. The history itself stays as it is.
"""

from __future__ import annotations

import logging
import os
import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

from palclient.file_in_use import rename_with_retries
from palclient.platforms.files import create_private_database
from palserver.history.file import HistoryDatabase
from palserver.history.usage_counter import ALL_USERS, UsageRow

STANDALONE_PREFIX = "single-"
"""Begins the name of such a copy."""

log = logging.getLogger("palserver")


def snapshot_standalone_history(folder: Path, name: str, cluster: str) -> None:
    """Copy one file of the history of the single server with this cluster id. Blocks."""
    history, past = HistoryDatabase(folder, name), folder / f"{STANDALONE_PREFIX}{name}"
    if past.exists() or not history.path.exists():
        return
    draft = past.with_suffix(".new")
    try:
        with closing(sqlite3.connect(history.path)) as original:
            # Former members of one triad have its cluster id, but an id and a past of their own.
            earlier_id = "".join(each for (each,) in original.execute("SELECT id FROM identity"))
            history.create()
            draft.unlink(missing_ok=True)
            create_private_database(draft)
            with closing(sqlite3.connect(draft)) as copy, copy:
                original.backup(copy)
                copy.execute("CREATE TABLE origin AS SELECT ? AS name", [cluster + earlier_id])
        rename_with_retries(os.replace, str(draft), str(past))
    except Exception as error:  # noqa: BLE001 - the history must not stop the server
        log.warning("Cannot write %s: %s. Reports may count cloned servers twice.", past, error)


def read_origin(path: Path) -> str:
    """Return what the copies of all clones have in common; empty without a copy. Blocks."""
    place = f"{path.absolute().as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(place, uri=True)) as db:
        return "".join(each for (each,) in db.execute("SELECT name FROM origin"))
    return ""


def offset_duplicates(pasts: Sequence[Sequence[UsageRow]]) -> Iterator[UsageRow]:
    """Yield negative rows, with which the sum of these pasts is the largest of each number.

    The pasts differ if the single server went on after it was cloned.
    """
    versions = defaultdict(list)
    for past in pasts:
        for row in past:
            # The row of a user has all days, and is dated by the last one.
            versions[row.day if row.user == ALL_USERS else "", row.feature, row.user].append(row)
    for rows in versions.values():
        if len(rows) > 1:
            sums = zip(*(row[5:] for row in rows), strict=True)
            yield UsageRow._make([*rows[0][:3], 0, 0, *(max(each) - sum(each) for each in sums)])
