"""The store of a single server, which is always master.

It writes on the event loop: requests that arrive meanwhile wait in their sockets, and form the
next batch. While the disk refuses writes, it hands out a read-only term.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from palserver import clock
from palserver.model.alerts import Alert
from palserver.model.roles import Role
from palserver.model.seats import Record, Table
from palserver.store.base import StoreError, Term, View
from palserver.store.seat_file import SeatFile

RETRY_S = 1.0

UNWRITABLE = Alert(
    kind="store",
    text="The server cannot write to its disk, so it only renews held seats. Free space there.",
)

log = logging.getLogger("palserver")


class SqliteStore:
    """A `Store` in a state folder. Raises ConfigError if that is damaged or cannot be written."""

    def __init__(self, folder: Path) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._file = SeatFile(folder)
        self._view = View(cluster=self._file.cluster, term=self._file.term, master=Role.PRIMARY)
        self._is_master = False
        self._retry: asyncio.TimerHandle | None = None

    async def lead(self, features: Mapping[str, int]) -> Term:
        """See `Store`."""
        if self._is_master and self._retry is None:
            # The server has ended its last term itself. A term numbers its writes from 1, so the
            # same term again would take the stored seats for writes that are still under way.
            self._begin_term()
        table = Table(features, self._file.records(), now=clock.elapsed_s())
        self._is_master = True
        return Term(number=self._view.term, table=table, is_read_only=self._retry is not None)

    async def write(self, records: Sequence[Record]) -> None:
        """See `Store`."""
        try:
            self._file.write(records)
        except sqlite3.Error as error:
            self._view = replace(self._view, alerts=(UNWRITABLE,))
            self._retry_later()
            raise StoreError(
                f"Cannot write {self._file.path}: {error}.",
                advice="Free space on this disk, or repair it. Grants then resume by themselves.",
            ) from error

    def is_master(self) -> bool:
        """See `Store`."""
        return self._is_master

    def view(self) -> View:
        """See `Store`."""
        return self._view

    async def close(self) -> None:
        """See `Store`."""
        if self._retry is not None:
            self._retry.cancel()
        self._file.close()

    def _retry_later(self) -> None:
        self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._try_new_term)

    def _try_new_term(self) -> None:
        """Test the disk by storing a new term. If that works, end the read-only one."""
        if self._begin_term():
            log.info("%s can be written again.", self._file.path)
            self._is_master = False
            self.on_change()

    def _begin_term(self) -> bool:
        """Store a new term, and return whether that has worked. If not, it is tried again later."""
        try:
            self._file.begin_term()
        except sqlite3.Error:
            self._view = replace(self._view, alerts=(UNWRITABLE,))
            self._retry_later()
            return False
        self._view = replace(self._view, term=self._file.term, alerts=())
        self._retry = None
        return True
