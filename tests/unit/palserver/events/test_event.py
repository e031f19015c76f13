"""Building and merging audit events, and parsing the times in an event query."""

from dataclasses import replace
from datetime import datetime

import pytest

from palserver.events.event import (
    AuditEvent,
    build_audit_event,
    format_user_host,
    merge_events,
    parse_time,
)
from palserver.licensing.usage_log import request_event, seat_event
from palserver.model.requests import Checkout
from tests.support.seat_records import make_user_seat


@pytest.mark.parametrize(
    "text, is_end, expected",
    [
        ("2026-03-01", False, "2026-03-01T00:00"),
        ("2026-03-01", True, "2026-03-02T00:00"),
        ("2026-03-01 10:02", True, "2026-03-01T10:03"),
        ("2026-03-01T10:02+02:00", True, "2026-03-01T08:03Z"),
        ("2026-03-01T10:02:07Z", False, "2026-03-01T10:02:07Z"),
        ("9:30", False, "2026-06-15T09:30"),
        ("10:02:07", True, "2026-06-15T10:02:08"),
        ("10:02:07.5", True, "2026-06-15T10:02:07.5"),
        (" 45s ", False, "2026-06-15T11:59:15"),
        ("90m", False, "2026-06-15T10:30"),
        ("30min", False, "2026-06-15T11:30"),
        ("2H", False, "2026-06-15T10:00"),
        ("2 days ago", False, "2026-06-13T12:00"),
        ("1w", False, "2026-06-08T12:00"),
        ("today", False, "2026-06-15T00:00"),
        ("Yesterday", True, "2026-06-15T00:00"),
        ("yesterday 9:41", True, "2026-06-14T09:42"),
        ("2026-03-01 9:41", False, "2026-03-01T09:41"),
        ("2026-03-01 08:41 UTC", True, "2026-03-01T08:42Z"),
    ],
)
def test_parse_time_accepts_absolute_and_relative_times(text, is_end, expected):
    """The result is in microseconds. With ``is_end``, it is the end of the given day or minute."""
    now_s = datetime.fromisoformat("2026-06-15T12:00").timestamp()
    assert (
        parse_time(text, now_s, is_end=is_end) == datetime.fromisoformat(expected).timestamp() * 1e6
    )


@pytest.mark.parametrize(
    "text", ["", "25:00", "2026-13-01", "9999-12-31", "1e9d", "31.01.2026", "2 months", "5ms"]
)
def test_parse_time_rejects_invalid_text(text):
    with pytest.raises(ValueError, match="enter a time"):
        parse_time(text, 1.8e9, is_end=True)


def build_request_event(kind, **details):
    holder = {"user": "ann", "host": "pc"}
    request = Checkout(id="a", feature="F", version="1", count=2, holder=holder, address="10.0.0.1")
    return build_audit_event(request_event(kind, request, **details), at_us=7)


def build_seat_event(kind, reason="", borrowed_until=0.0):
    grant = replace(make_user_seat("ann").grant, borrowed_until=borrowed_until)
    return build_audit_event(seat_event(kind, "F", grant, seq=1, seats=2, reason=reason), at_us=7)


@pytest.mark.parametrize(
    "usage_kind, kind", [("OUT", "checkout"), ("DENIED", "denial"), ("QUEUED", "queued")]
)
def test_request_event_identifies_client_and_seats(usage_kind, kind):
    assert build_request_event(usage_kind) == AuditEvent(7, kind, "F", "ann", "pc", "10.0.0.1", 2)


@pytest.mark.parametrize(
    "details, expected",
    [
        ({"reason": "Title"}, "Title"),
        ({"reason": "Title", "cause": "Rule 4"}, "Rule 4"),
        ({"position": 3}, " 3 "),
        ({"repeats": 1}, " 1 time;"),
        ({"repeats": 5}, " 5 times"),
        ({"others": 8}, " 8 denials"),
    ],
)
def test_event_detail_includes_cause_position_and_repeat_count(details, expected):
    assert expected in build_request_event("DENIED", **details).detail


@pytest.mark.parametrize(
    "usage_kind, reason, borrowed_until, kind, key_word",
    [
        ("OUT", "NOW A LEASE", 0, "checkout", "converted"),
        ("OUT", "", 1_900_000_000, "loan", "2030-03-17 17:46 UTC"),
        ("IN", "EXPIRED", 0, "return", "renew"),
        ("IN", "EXPIRED", 1_900_000_000, "return", "borrowing period"),
        ("IN", "REMOVED", 1_900_000_000, "return", "administrator"),
        ("IN", "NO LONGER NAMED", 0, "return", "named user"),
        ("IN", "IDLE", 0, "idle", "TIMEOUT"),
    ],
)
def test_seat_event_depends_on_reason_and_borrowing(
    usage_kind, reason, borrowed_until, kind, key_word
):
    event = build_seat_event(usage_kind, reason, borrowed_until)
    assert event.kind == kind
    assert key_word in event.detail


def test_merge_keeps_newest_events_and_first_copy_from_cloned_servers():
    def make_event(at_us, server, kind="checkout"):
        return AuditEvent(at_us, kind)._asdict() | {"server": server}

    first = [make_event(4, "lic1"), make_event(2, "lic1"), make_event(1, "lic1")]
    second = [make_event(3, "lic2"), make_event(2, "lic2")]
    assert merge_events(first + second, limit=3) == [first[0], second[0], first[1]]
    assert len(merge_events([*first, make_event(4, "lic2", "denial")], limit=9)) == 4


@pytest.mark.parametrize("host, expected", [("pc", "ann_lee@pc"), ("", "ann_lee")])
def test_holder_is_formatted_as_one_word(host, expected):
    assert format_user_host({"user": "ann lee", "host": host}) == expected
