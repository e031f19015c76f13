"""Which seats are licensed for a version at a given time."""

import pytest

from palserver.model.license_lines import (
    PoolLicenseLine,
    count_for_version,
    covers_version,
    deny_if_unlicensed,
    describe_seats,
    lines_for_seats,
    summarize_pool,
    valid_spans,
)
from palserver.model.timing import DAY_S

FEATURE = "RISK"
LICENSE_LINES = (
    PoolLicenseLine(version="8.0", seats=2, until_s=100),
    PoolLicenseLine(version="9.5", seats=1, from_s=50),
    PoolLicenseLine(version="8.0", seats=1),
)


@pytest.mark.parametrize(
    "version, now, seat_mask",
    [
        ("0", 0, 0b1011),
        ("8.0", 60, 0b1111),
        ("8", 100, 0b1100),
        ("8.1", 60, 0b0100),
        ("9.50", 60, 0b0100),
        ("9.6", 60, 0),
        ("8a", 60, 0),
    ],
)
def test_seats_are_valid_only_for_their_versions_and_dates(
    version: str, now: float, seat_mask: int
) -> None:
    """Bit n of ``seat_mask`` is set if seat n can run ``version`` at the time ``now``."""
    spans = [span for span in valid_spans(LICENSE_LINES, now) if covers_version(span.line, version)]
    assert sum(1 << index for span in spans for index in span.seats) == seat_mask
    assert (deny_if_unlicensed(FEATURE, LICENSE_LINES, version, now) is None) == bool(seat_mask)


def test_pool_total_excludes_expired_and_future_lines() -> None:
    """Two seats expire at time 100, one starts at 50, and one is always valid."""
    assert [summarize_pool(LICENSE_LINES, now)["total"] for now in (0, 60, 100)] == [3, 4, 2]


@pytest.mark.parametrize(
    "version, now, code", [("9.6", 60, -21), ("8.1", 0, -31), ("x", 60, -21), ("8.0", 60, None)]
)
def test_denial_code_gives_reason_why_no_line_is_valid(
    version: str, now: float, code: int | None
) -> None:
    """Version too new (-21) takes precedence over not started (-31), and that over expired."""
    denial = deny_if_unlicensed(FEATURE, LICENSE_LINES, version, now)
    assert (denial and denial.body["code"]) == code


def test_license_is_valid_until_end_of_last_day() -> None:
    line = PoolLicenseLine(version="1", seats=1, until_s=86400)
    assert deny_if_unlicensed(FEATURE, [line], "1", 86399.9) is None
    denial = deny_if_unlicensed(FEATURE, [line], "1", 86400)
    assert denial is not None
    assert denial.body["code"] == -10
    assert "1970-01-01 UTC" in str(denial.body["detail"])


def line(seats, version="1.0", **fields):
    return PoolLicenseLine(version=version, seats=seats, **fields)


def order(seats, rank, group="a", **fields):
    """Return a line of one of several overlapping orders."""
    return line(seats, overlap_group=group, overlap_rank=rank, **fields)


def overdraft(seats, rank=0, group=""):
    return order(seats, rank, group, is_overdraft=True)


@pytest.mark.parametrize(
    "lines, expected",
    [
        ([order(3, 0), order(5, 1), line(1)], 6),
        ([order(3, 0), order(4, 0), order(5, 1)], 7),
        ([order(5, 0), order(3, 1), order(1, 0, "b"), order(2, 1, "b")], 7),
        ([order(5, 0), order(3, 1), overdraft(4, 1, "a")], 7),
        # Lines for version 0.9 raise the limit of their group, but provide no seats for 1.0.
        ([order(3, 0), order(3, 1), order(5, 2, version="0.9")], 5),
        ([order(1, 0), order(5, 1, version="0.9"), order(2, 0, "b")], 3),
        ([order(3, 0), order(3, 1), order(4, 2, version="0.9", is_overdraft=True)], 3),
        ([order(1, 0), overdraft(2, 0, "a"), order(9, 1, version="0.9")], 3),
    ],
)
def test_overlapping_orders_are_limited_to_largest_of_their_group(lines, expected):
    assert count_for_version(valid_spans(lines, 0), "1.0") == expected


@pytest.mark.parametrize(
    "lines, expected",
    [
        ([line(5), overdraft(2), overdraft(2), overdraft(2)], [5, 2, 1, 0]),
        ([overdraft(2, 0, "a"), overdraft(5, 1, "a"), overdraft(2)], [2, 3, 0]),
        ([overdraft(2, 0, "a"), overdraft(1, 1, "a"), overdraft(2)], [2, 1, 1]),
    ],
)
def test_overdraft_limit_counts_overlapping_orders_once(lines, expected):
    assert [len(span.seats) for span in valid_spans(lines, 0, max_overdraft=3)] == expected


@pytest.mark.parametrize(
    "lines, expected",
    [
        ([line(1, from_s=60)], "1 seat"),
        ([line(2), line(3, until_s=60), line(4, from_s=61)], "2 seats (3 expired, 4 not started)"),
        ([line(3, from_s=70, until_s=50)], "0 seats (3 expired)"),
        (
            [order(9, 2, until_s=60), order(5, 0, until_s=DAY_S), overdraft(2, 1, "a")],
            "out of 5 of version 1.0 until 1970-01-01 and 2 overdraft of version 1.0",
        ),
    ],
)
def test_seat_description_explains_total(lines, expected):
    assert describe_seats(lines, 60).endswith(expected)


def test_pool_summary_describes_expired_lines_only_if_none_is_valid():
    lines = [
        line(1, "11.0", until_s=DAY_S, vendor="old"),
        line(2, "9.0", until_s=2 * DAY_S, vendor="acme"),
        line(4, "10.0", until_s=3 * DAY_S, is_overdraft=True),
    ]
    assert summarize_pool(lines, DAY_S) == {
        "total": 6,
        "overdraft": 4,
        "version": "10.0",
        "lower_versions": ["9.0"],
        "vendor": "acme",
        "expires": "1970-01-03",
    }
    expired = {"total": 0, "version": "11.0", "vendor": "old", "expires": "1970-01-01"}
    assert summarize_pool(lines[:1], DAY_S) == expired


@pytest.mark.parametrize(
    "closest, other, phrase",
    [
        (line(1, "0.9"), line(1, "0.8"), "version 0.9"),
        (line(1, from_s=6 * DAY_S), line(1, from_s=7 * DAY_S), "1970-01-07 UTC."),
        (line(1, until_s=2 * DAY_S, source="a.lic"), line(1, until_s=DAY_S), "01-02 UTC (a.lic)"),
    ],
)
def test_denial_describes_line_that_is_closest_to_valid(closest, other, phrase):
    denial = deny_if_unlicensed(FEATURE, [other, closest, other], "1.0", 5 * DAY_S)
    assert phrase in denial.body["detail"]


def test_pool_summary_lists_overlapping_orders():
    assert "3 of version 1.0" in summarize_pool([order(5, 0), order(3, 1)], 0)["orders"]


def test_seat_indexes_map_only_to_lines_that_provide_them():
    first, _, last = LICENSE_LINES
    assert lines_for_seats(valid_spans(LICENSE_LINES, 60), [1, 3]) == [first, last]
