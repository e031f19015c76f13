"""The store of a standalone server that may have to wait for previous servers to stop."""

from __future__ import annotations

import secrets
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from palserver.model.seats import Record
from palserver.store.base import ClusterView, MasterTerm, StoreError
from palserver.store.seat_file import SeatDatabase
from palserver.store.sqlite import SqliteStore


class LazySqliteStore:
    """A `SqliteStore` that is not opened until the server starts serving.

    The state directory is untouched until then, so a triad server that was started with the wrong
    license can rejoin its triad without importing stale seats.

    Attributes:
        get_highest_seen_term: Returns the highest term of the previous servers.
    """

    def __init__(
        self, state_dir: Path, cluster: str, before_opening: Callable[[Path], None]
    ) -> None:
        """Create a store that opens its database only when the server becomes master.

        A server started with the wrong license thus leaves its data untouched. ``before_opening``
        is a hook for migrating that data.
        """
        # The server replaces these two callbacks.
        self.on_change: Callable[[], None] = lambda: None
        self.get_highest_seen_term: Callable[[], int] = lambda: 0
        self._state_dir = state_dir
        self._before_opening = before_opening
        self._store: SqliteStore | None = None
        # The status to report while the database is closed.
        self._closed_view = ClusterView(
            cluster=cluster or secrets.token_hex(16), term=0, master=None
        )

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """Open the database on demand, and start serving in a new election term.

        Clients ignore a server with an outdated term, so the database is reopened with a higher one
        if another server is known to have reached ours.
        """
        seen_term = self.get_highest_seen_term()
        if self._store is None or self._store.view().term <= seen_term:
            await self.close()
            self._before_opening(self._state_dir)
            if seen_term:
                self._raise_stored_term(seen_term)
            self._store = SqliteStore(self._state_dir)  # Opening it starts the next term.
            self._store.on_change = self.on_change
        return await self._store.become_master(features)

    def _raise_stored_term(self, min_term: int) -> None:
        """Raise the database's election term to at least ``min_term``, keeping its cluster ID."""
        with closing(SeatDatabase(self._state_dir)) as db, suppress(sqlite3.Error):
            db.adopt_cluster(db.cluster, min_term)

    async def write(self, records: Sequence[Record]) -> None:
        """See `SeatStore`."""
        if self._store is None:
            raise StoreError("The store is closed.", advice="Clients will retry.")
        await self._store.write(records)

    def is_master(self) -> bool:
        """See `SeatStore`."""
        return self._store is not None and self._store.is_master()

    def view(self) -> ClusterView:
        """See `SeatStore`."""
        return self._store.view() if self._store else self._closed_view

    async def close(self) -> None:
        """See `SeatStore`."""
        store, self._store = self._store, None
        if store:
            await store.close()
