"""The audit log neither loses nor reorders events across batches and write failures."""

import asyncio
from contextlib import closing
from unittest.mock import patch

import pytest

from palserver import clock
from palserver.events.event import AuditEvent, EventQuery
from palserver.events.file import EventDatabase
from palserver.events.log import EventLog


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
