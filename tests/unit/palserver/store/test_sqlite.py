"""A standalone server's store recovers from disk failures."""

import asyncio

import pytest

from palserver.store import sqlite
from palserver.store.base import StoreError
from palserver.store.sqlite import SqliteStore
from tests.support.seat_records import make_seat


def test_store_keeps_retrying_and_recovers_from_each_disk_failure(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite, "RETRY_INTERVAL_S", 0)

    async def fail_and_recover(store):
        """Make writes fail and then work, and assert that the store recovers in a new term."""
        recovered = asyncio.Event()
        store.on_change = recovered.set
        old_term = store.view().term
        store._database._db.execute("PRAGMA query_only = ON")
        with pytest.raises(StoreError):
            await store.write([make_seat(0, op=1, holder="a")])
        for _ in range(5):  # Let several retries fail.
            await asyncio.sleep(0)
        assert (await store.become_master({"F": 1})).is_read_only

        store._database._db.execute("PRAGMA query_only = OFF")
        await asyncio.wait_for(recovered.wait(), timeout=10)
        term = await store.become_master({"F": 1})
        assert not term.is_read_only
        assert term.number > old_term
        assert store.view().alerts == ()

    store = SqliteStore(tmp_path)
    for _ in range(2):
        asyncio.run(fail_and_recover(store))
    asyncio.run(store.close())
