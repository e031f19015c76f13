"""Usage is counted exactly once across master terms and interrupted flushes."""

import asyncio
from contextlib import closing, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palserver import clock
from palserver.history.denials import CountedEvent
from palserver.history.file import HISTORY_FILE, HOSTS_FILE, read_rows
from palserver.history.recorder import MAX_BATCH_PAUSE_S, STEPS_PER_BATCH, UsageRecorder
from palserver.history.usage_counter import ALL_USERS
from palserver.model.clock_trust import ClockJumpMonitor
from tests.support.seat_records import make_user_seat


@pytest.fixture
def virtual_clock(monkeypatch):
    """Replaces the server's monotonic clock with ``now_s``, which starts at 0."""
    virtual_clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(clock, "elapsed_s", lambda: virtual_clock.now_s)
    return virtual_clock


@pytest.fixture
def recorder(tmp_path, virtual_clock):
    """A usage recorder that stores both per-user and per-host history."""
    monitor = ClockJumpMonitor(wall_s=1_900_000_000.0, elapsed_s=virtual_clock.now_s)
    with closing(UsageRecorder(tmp_path, monitor, is_store_lagging=lambda: False)) as recorder:
        recorder._persist_hosts = True
        yield recorder


@pytest.mark.parametrize("file_name", [HISTORY_FILE, HOSTS_FILE])
def test_seat_held_across_two_terms_is_counted_only_while_master(
    recorder, virtual_clock, tmp_path, file_name
):
    for _ in range(2):
        recorder.begin_term([make_user_seat("ann")])
        virtual_clock.now_s += 10
        recorder.accrue_time({"F": 1}, end_term=True)
        virtual_clock.now_s += 100  # Another server is master.
    asyncio.run(recorder.flush())

    (row,) = [row for row in read_rows(tmp_path, name=file_name) if row.user != ALL_USERS]
    assert row.seat_s == 20
    assert row.peak == 1


@pytest.mark.parametrize("cancel_first", [True, False])
def test_second_flush_completes_interrupted_flush(recorder, tmp_path, cancel_first):
    checkout_count = 3 * STEPS_PER_BATCH + 1
    recorder.record(changes=(), events=[CountedEvent("OUT", "F", user=None)] * checkout_count)

    async def flush_twice():
        first_flush = asyncio.create_task(recorder.flush())
        await asyncio.sleep(0)  # Let it write one batch.
        if cancel_first:
            first_flush.cancel()
        await recorder.flush()
        with suppress(asyncio.CancelledError):
            await first_flush

    asyncio.run(flush_twice())
    assert sum(row.checkouts for row in read_rows(tmp_path)) == checkout_count


@pytest.mark.parametrize("batch_s, pause_s", [(0.02, 0.02), (3600, MAX_BATCH_PAUSE_S)])
def test_large_flush_pauses_after_each_batch(
    recorder, virtual_clock, monkeypatch, batch_s, pause_s
):
    """Each pause lasts as long as its batch took, which lets the master renew its etcd lease.

    The pause is capped, in case a system suspend made the batch appear to take an hour.
    """

    def take_time_to_write(_day):
        virtual_clock.now_s += batch_s

    recorder.user_history.on_add = take_time_to_write
    sleep = AsyncMock()
    monkeypatch.setattr(asyncio, "sleep", sleep)
    recorder.record(changes=(), events=[CountedEvent("OUT", "F", user=None)] * 2 * STEPS_PER_BATCH)

    asyncio.run(recorder.flush())

    assert [call.args[0] for call in sleep.await_args_list] == [pause_s, pause_s]


def test_large_flush_waits_while_store_is_lagging(recorder, virtual_clock, monkeypatch):
    """Further batches would delay the overdue renewal of the master's etcd lease."""
    lag_ends_at = 1.0
    write_times = []

    async def advance_clock(seconds):
        virtual_clock.now_s += seconds

    monkeypatch.setattr(asyncio, "sleep", advance_clock)
    recorder._is_store_lagging = lambda: virtual_clock.now_s < lag_ends_at
    recorder.user_history.on_add = lambda _day: write_times.append(virtual_clock.now_s)
    recorder.record(changes=(), events=[CountedEvent("OUT", "F", user=None)] * 2 * STEPS_PER_BATCH)

    asyncio.run(recorder.flush())

    first_batch_at, second_batch_at = write_times
    assert first_batch_at == 0
    assert second_batch_at >= lag_ends_at
