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
from palserver.model.seats import Record, SeatTable
from palserver.store.base import ClusterView, MasterTerm, StoreError
from palserver.store.seat_file import SeatDatabase

RETRY_INTERVAL_S = 1.0

DISK_WRITE_ALERT = Alert(
    kind="store",
    text="The server cannot write to its disk, so it only renews held seats. Free space there.",
)

log = logging.getLogger("palserver")


class SqliteStore:
    """A `Store` in a state folder. Raises ConfigError if that is damaged or cannot be written."""

    def __init__(self, folder: Path) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._file = SeatDatabase(folder)
        self._view = ClusterView(
            cluster=self._file.cluster, term=self._file.term, master=Role.PRIMARY
        )
        self._is_master = False
        self._retry_timer: asyncio.TimerHandle | None = None

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """See `Store`."""
        if self._is_master and self._retry_timer is None:
            # The server has ended its last term itself. A term numbers its writes from 1, so the
            # same term again would take the stored seats for writes that are still under way.
            self._begin_term()
        table = SeatTable(features, self._file.records(), now=clock.elapsed_s())
        self._is_master = True
        return MasterTerm(
            number=self._view.term, table=table, is_read_only=self._retry_timer is not None
        )

    async def write(self, records: Sequence[Record]) -> None:
        """See `Store`."""
        try:
            self._file.write(records)
        except sqlite3.Error as error:
            self._view = replace(self._view, alerts=(DISK_WRITE_ALERT,))
            self._retry_later()
            raise StoreError(
                f"Cannot write {self._file.path}: {error}.",
                advice="Free space on this disk, or repair it. Grants then resume by themselves.",
            ) from error

    def is_master(self) -> bool:
        """See `Store`."""
        return self._is_master

    def view(self) -> ClusterView:
        """See `Store`."""
        return self._view

    async def close(self) -> None:
        """See `Store`."""
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        self._file.close()

    def _retry_later(self) -> None:
        self._retry_timer = asyncio.get_running_loop().call_later(
            RETRY_INTERVAL_S, self._try_new_term
        )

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
            self._view = replace(self._view, alerts=(DISK_WRITE_ALERT,))
            self._retry_later()
            return False
        self._view = replace(self._view, term=self._file.term, alerts=())
        self._retry_timer = None
        return True
