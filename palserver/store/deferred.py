"""The store of a single server that may have to wait for other servers to stop."""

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
    """A `SqliteStore` that is opened only when the server begins to serve.

    Until then the state folder stays as it was. So a member of a triad that was started with a
    wrong license can go back, without bringing outdated seats into the triad.

    Attributes:
        seen_term: Returns the highest term of the other servers. Their clients would ignore this
            server with a term that is not higher.
    """

    def __init__(self, folder: Path, cluster: str, before_opening: Callable[[Path], None]) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self.get_highest_seen_term: Callable[[], int] = lambda: 0
        self._state_dir = folder
        self._before_opening = before_opening
        self._store: SqliteStore | None = None
        self._closed_view = ClusterView(
            cluster=cluster or secrets.token_hex(16), term=0, master=None
        )

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """See `Store`."""
        term = self.get_highest_seen_term()
        if self._store is None or self._store.view().term <= term:
            await self.close()
            self._before_opening(self._state_dir)
            if term:
                with closing(SeatDatabase(self._state_dir)) as file, suppress(sqlite3.Error):
                    file.adopt_cluster(file.cluster, term)
            self._store = SqliteStore(self._state_dir)
            self._store.on_change = self.on_change
        return await self._store.become_master(features)

    async def write(self, records: Sequence[Record]) -> None:
        """See `Store`."""
        if self._store is None:
            raise StoreError("The store is closed.", advice="Clients ask again.")
        await self._store.write(records)

    def is_master(self) -> bool:
        """See `Store`."""
        return self._store is not None and self._store.is_master()

    def view(self) -> ClusterView:
        """See `Store`."""
        return self._store.view() if self._store else self._closed_view

    async def close(self) -> None:
        """See `Store`."""
        store, self._store = self._store, None
        if store:
            await store.close()
