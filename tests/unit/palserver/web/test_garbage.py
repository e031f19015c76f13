"""Freezing long-lived objects without leaking them."""

import asyncio
import gc
import sys
import weakref
from unittest.mock import AsyncMock

import pytest

from palserver.web import garbage
from palserver.web.garbage import MIN_CONNECTIONS, GarbageCollectionLimiter


class _Cycle:
    def __init__(self):
        self.itself = self


@pytest.fixture
def wait_for_renewal():
    return AsyncMock()


@pytest.fixture
def update(monkeypatch, wait_for_renewal):
    monkeypatch.setattr(garbage, "CHECK_INTERVAL_S", 0)
    monkeypatch.setattr(garbage, "MAX_COLLECTION_S", 0)
    monkeypatch.setattr(garbage, "GROWTH_CHECKS", 2)
    limiter = GarbageCollectionLimiter(wait_for_renewal)
    was_frozen = gc.get_freeze_count()

    def update(connections, blocks):
        monkeypatch.setattr(sys, "getallocatedblocks", lambda: blocks)
        asyncio.run(limiter.update(connections))

    yield update
    gc.unfreeze()
    if was_frozen:
        gc.freeze()


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "connections, blocks, is_collected",
    [
        (10_000, 1_200_000, False),
        (50_000, 5_000_000, False),
        (10_000, 2_000_000, True),
        (0, 300_000, True),
    ],
)
def test_frozen_garbage_is_collected_once_memory_per_connection_grows(
    update, wait_for_renewal, connections, blocks, is_collected
):
    cycle = _Cycle()
    reference = weakref.ref(cycle)
    update(10_000, 1_000_000)
    del cycle
    for _ in range(3):
        update(connections, blocks)
    assert (reference() is None) == is_collected
    assert wait_for_renewal.await_count == is_collected


@pytest.mark.long(each_python=True)
def test_temporary_growth_causes_no_full_collection(update, wait_for_renewal):
    for blocks in [1_000_000, 2_000_000] * 2:
        update(10_000, blocks)
    assert not wait_for_renewal.await_count
    update(10_000, 2_000_000)
    assert wait_for_renewal.await_count == 1


@pytest.mark.parametrize("connections, blocks", [(MIN_CONNECTIONS - 1, 1_000), (10_000, 0)])
def test_nothing_is_frozen_on_small_server_or_without_memory_count(update, connections, blocks):
    cycle = _Cycle()
    reference = weakref.ref(cycle)
    update(connections, blocks)
    del cycle
    gc.collect()
    assert reference() is None
