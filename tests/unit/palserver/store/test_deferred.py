"""The store that opens its database only when the server starts serving."""

import sqlite3
from unittest.mock import Mock, patch

import pytest

from palserver.store.base import StoreError
from palserver.store.deferred import LazySqliteStore
from palserver.store.seat_file import SEATS_FILE, SeatDatabase
from palserver.store.sqlite import RETRY_INTERVAL_S
from tests.support.seat_records import make_seat


@pytest.fixture
def opened_dirs():
    """The argument of each call of the store's ``before_opening`` hook."""
    return []


@pytest.fixture
def store(tmp_path, virtual_loop, opened_dirs):
    store = LazySqliteStore(tmp_path, "triad", opened_dirs.append)
    yield store
    virtual_loop.run(store.close())


def test_unopened_store_rejects_writes_and_creates_no_files(store, virtual_loop, tmp_path):
    with pytest.raises(StoreError):
        virtual_loop.run(store.write([make_seat(0, op=1)]))
    assert not store.is_master()
    assert store.view().cluster == "triad"
    assert store.view().term == 0
    assert list(tmp_path.iterdir()) == []


def test_unopened_stores_without_cluster_id_have_different_ones(tmp_path):
    first, second = (LazySqliteStore(tmp_path, "", Mock()) for _ in range(2))
    assert first.view().cluster != second.view().cluster


@pytest.mark.parametrize("seen_term, open_count", [(0, 1), (1, 2), (50, 2)])
def test_database_is_reopened_with_higher_term_once_another_server_reaches_ours(
    store, virtual_loop, opened_dirs, seen_term, open_count
):
    assert virtual_loop.run(store.become_master({})).number == 1
    cluster = store.view().cluster
    store.get_highest_seen_term = lambda: seen_term
    assert virtual_loop.run(store.become_master({})).number > max(1, seen_term)
    assert store.view().cluster == cluster
    assert len(opened_dirs) == open_count


def test_close_ends_term_and_closes_database(store, virtual_loop, tmp_path):
    virtual_loop.run(store.become_master({}))
    assert store.is_master()
    virtual_loop.run(store.close())
    assert not store.is_master()
    assert not (tmp_path / f"{SEATS_FILE}-wal").exists()


def test_recovery_from_disk_failure_ends_term_and_notifies_server(store, virtual_loop):
    store.on_change = Mock()
    virtual_loop.run(store.become_master({}))
    with patch.object(SeatDatabase, "write", side_effect=sqlite3.Error), pytest.raises(StoreError):
        virtual_loop.run(store.write([make_seat(0, op=1)]))
    virtual_loop.run(store.become_master({}))
    virtual_loop.advance(1.5 * RETRY_INTERVAL_S)
    store.on_change.assert_called_once()
    assert not store.is_master()
