"""The audit log neither loses nor reorders events across batches and write failures."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock, patch

import pytest

from palserver import clock
from palserver.events.event import AuditEvent, EventQuery
from palserver.events.file import EVENTS_FILE, EventDatabase
from palserver.events.log import FLUSH_INTERVAL_S, RETRY_INTERVAL_S, EventLog
from palserver.licensing.usage_log import request_event
from palserver.model.requests import Checkout


@pytest.fixture
def event_log(tmp_path, monkeypatch):
    """An audit log whose wall clock is frozen."""
    monkeypatch.setattr(clock, "wall_s", lambda: 1000.0)
    with closing(EventLog(tmp_path)) as event_log:
        yield event_log


def record_events(event_log, *details):
    event_log.record([AuditEvent(at_us=0, kind="reread", detail=detail) for detail in details])


def read_details(event_log):
    """Flush the audit log, and return the detail text of each stored event, oldest first."""
    result = asyncio.run(event_log.read(EventQuery(), server="lic1"))
    return [event["detail"] for event in reversed(result["events"])]


def flush_with_full_disk(event_log):
    with patch.object(EventDatabase, "add", side_effect=OSError("disk full")):
        asyncio.run(event_log.flush())


def test_batches_within_one_clock_tick_are_all_stored_in_order(event_log):
    """The clock is frozen, but timestamps are primary keys and must differ."""
    record_events(event_log, "a", "b")
    record_events(event_log, "c")
    assert read_details(event_log) == ["a", "b", "c"]


def test_event_recorded_during_write_is_kept_for_next_flush(event_log):
    real_add = EventDatabase.add

    def add_while_recording(database, events):
        real_add(database, events)
        record_events(event_log, "during")

    record_events(event_log, "before")
    with patch.object(EventDatabase, "add", add_while_recording):
        asyncio.run(event_log.flush())
    assert read_details(event_log) == ["before", "during"]


def test_retry_after_partial_write_stores_each_event_once(event_log):
    real_add = EventDatabase.add

    def add_first_and_fail(database, events):
        real_add(database, events[:1])
        raise OSError("disk full")

    record_events(event_log, "a", "b")
    with patch.object(EventDatabase, "add", add_first_and_fail):
        asyncio.run(event_log.flush())
    assert read_details(event_log) == ["a", "b"]


def test_dropped_events_are_reported_once_after_disk_recovers(event_log, monkeypatch):
    monkeypatch.setattr("palserver.events.log.MAX_BUFFERED_EVENTS", 1)
    record_events(event_log, "buffered", "dropped", "dropped")
    flush_with_full_disk(event_log)
    for _ in range(3):
        asyncio.run(event_log.flush())

    buffered, gap_notice = read_details(event_log)
    assert buffered == "buffered"
    assert gap_notice.startswith("2 events")


def test_each_disk_outage_logs_one_warning(event_log, caplog):
    for outage_count in (1, 2):
        record_events(event_log, "a")
        flush_with_full_disk(event_log)
        flush_with_full_disk(event_log)
        asyncio.run(event_log.flush())
        assert caplog.text.count("Cannot write") == outage_count


def test_close_reports_dropped_events(tmp_path, monkeypatch):
    monkeypatch.setattr("palserver.events.log.MAX_BUFFERED_EVENTS", 1)
    with closing(EventLog(tmp_path)) as event_log:
        record_events(event_log, "buffered", "dropped", "dropped")

    with closing(EventLog(tmp_path)) as reopened_log:
        buffered, gap_notice = read_details(reopened_log)
    assert buffered == "buffered"
    assert gap_notice.startswith("2 events")


def read_log(event_log):
    return asyncio.run(event_log.read(EventQuery(), server="lic1"))


@pytest.mark.parametrize("step_s, expected_s", [(0.5, 1000.5), (-0.5, 1000), (-60, 940)])
def test_timestamp_follows_clock_except_for_small_step_back(
    event_log, monkeypatch, step_s, expected_s
):
    record_events(event_log, "before")
    monkeypatch.setattr(clock, "wall_s", lambda: 1000 + step_s)
    record_events(event_log, "after")
    times = {event["detail"]: event["at_us"] / 1e6 for event in read_log(event_log)["events"]}
    assert times == pytest.approx({"before": 1000, "after": expected_s}, abs=1e-4)


@pytest.mark.parametrize(
    "details, expected_s", [({}, 1000), ({"repeats": 2}, 900), ({"others": 2}, 900)]
)
def test_only_summaries_are_backdated_to_last_denial(event_log, details, expected_s):
    request = Checkout(id="a", feature="F", version="1", count=1, holder={"user": "ann"})
    event_log.record([request_event("DENIED", request, at_s=900.0, **details)] * 2)
    times = [event["at_us"] // 10**6 for event in read_log(event_log)["events"]]
    assert times == [expected_s] * 2


@pytest.mark.parametrize(
    "error, advice", [(OSError(), "disk space"), (sqlite3.NotSupportedError(), "Reinstall")]
)
def test_query_warns_only_while_writes_fail(event_log, caplog, error, advice):
    record_events(event_log, "a")
    with patch.object(EventDatabase, "add", side_effect=error):
        (warning,) = read_log(event_log)["missing"]
    assert "lic1" in warning
    assert advice in caplog.text
    assert "stop the server first" in caplog.text
    assert "-wal and -shm" in caplog.text

    result = read_log(event_log)
    assert result["missing"] == []
    assert [event["server"] for event in result["events"]] == ["lic1"]


def test_unexpected_error_drops_its_batch_with_warning(event_log):
    record_events(event_log, "dropped")
    with patch.object(EventDatabase, "add", side_effect=OverflowError):
        assert len(read_log(event_log)["missing"]) == 1
    record_events(event_log, "stored")
    assert read_details(event_log) == ["stored"]


def test_query_of_damaged_file_returns_warning(event_log, tmp_path):
    (tmp_path / EVENTS_FILE).write_text("not a database")
    result = read_log(event_log)
    assert result["events"] == []
    assert EVENTS_FILE in result["missing"][0]


def test_periodic_flush_slows_down_while_writes_fail(event_log, monkeypatch):
    sleep = AsyncMock(side_effect=[None, None, asyncio.CancelledError])
    monkeypatch.setattr(asyncio, "sleep", sleep)
    record_events(event_log, "a")
    with (
        patch.object(EventDatabase, "add", side_effect=[OSError(), None]),
        pytest.raises(asyncio.CancelledError),
    ):
        asyncio.run(event_log.flush_periodically())
    pauses = [call.args[0] for call in sleep.await_args_list]
    assert pauses == [FLUSH_INTERVAL_S, RETRY_INTERVAL_S, FLUSH_INTERVAL_S]


@pytest.mark.parametrize("details, files", [([], []), (["a"], [EVENTS_FILE])])
def test_close_leaves_no_empty_database_or_write_ahead_log(event_log, tmp_path, details, files):
    record_events(event_log, *details)
    event_log.close()
    assert [path.name for path in tmp_path.iterdir()] == files
