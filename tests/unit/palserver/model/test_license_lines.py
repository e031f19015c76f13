"""Which seats are licensed for a version at a given time."""

import pytest

from palserver.model.license_lines import (
    PoolLicenseLine,
    covers_version,
    deny_if_unlicensed,
    summarize_pool,
    valid_spans,
)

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
