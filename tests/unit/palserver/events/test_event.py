"""Parsing the times in an event query."""

from datetime import datetime

import pytest

from palserver.events.event import parse_time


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
