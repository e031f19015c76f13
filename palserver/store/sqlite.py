"""The store of a standalone server, which is always master.

Writes block the event loop, so requests that arrive in the meantime form the next batch. While the
disk is unwritable, the server runs in a read-only term.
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
    text="The server cannot write to its disk and can only renew leases. Free up disk space.",
)

log = logging.getLogger("palserver")


class SqliteStore:
    """A `SeatStore` in SQLite. Raises ConfigError if the database is corrupt or unwritable."""

    def __init__(self, state_dir: Path) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._database = SeatDatabase(state_dir)
        self._view = ClusterView(
            cluster=self._database.cluster, term=self._database.term, master=Role.PRIMARY
        )
        self._is_master = False
        self._retry_timer: asyncio.TimerHandle | None = None

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """Load the seat table and start serving, read-only if the disk is currently unwritable."""
        if self._is_master and not self._is_disk_unwritable:
            # Records are versioned by (election term, counter). The counter restarts on reelection,
            # so the term must increase for new writes to sort after the stored ones.
            self._begin_term()
        table = SeatTable(features, self._database.records(), now=clock.elapsed_s())
        self._is_master = True
        return MasterTerm(
            number=self._view.term, table=table, is_read_only=self._is_disk_unwritable
        )

    @property
    def _is_disk_unwritable(self) -> bool:
        """Whether a write has failed, and no retry has succeeded yet."""
        return self._retry_timer is not None

    async def write(self, records: Sequence[Record]) -> None:
        """Persist records. On failure, alert the administrator and poll the disk for recovery."""
        try:
            self._database.write(records)
        except sqlite3.Error as error:
            self._view = replace(self._view, alerts=(DISK_WRITE_ALERT,))
            self._retry_later()
            raise StoreError(
                f"Cannot write {self._database.path}: {error}.",
                advice="Free up disk space, or check the disk for errors. Checkouts will then"
                " resume automatically.",
            ) from error

    def is_master(self) -> bool:
        """See `SeatStore`."""
        return self._is_master

    def view(self) -> ClusterView:
        """See `SeatStore`."""
        return self._view

    async def close(self) -> None:
        """See `SeatStore`."""
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        self._database.close()

    def _retry_later(self) -> None:
        self._retry_timer = asyncio.get_running_loop().call_later(
            RETRY_INTERVAL_S, self._try_new_term
        )

    def _try_new_term(self) -> None:
        """Probe the disk by storing a new term, and leave read-only mode if that succeeds."""
        if self._begin_term():
            log.info("%s is writable again.", self._database.path)
            self._is_master = False
            self.on_change()

    def _begin_term(self) -> bool:
        """Persist a new term number. On failure, alert, schedule a retry and return False."""
        try:
            self._database.begin_term()
        except sqlite3.Error:
            self._view = replace(self._view, alerts=(DISK_WRITE_ALERT,))
            self._retry_later()
            return False
        self._view = replace(self._view, term=self._database.term, alerts=())
        self._retry_timer = None
        return True
