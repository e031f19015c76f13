"""Report license lines that expire soon, have expired or have not started."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import date, timedelta
from functools import cache

from palclient.licenses.active_lines import depends_on_date, select_active_lines
from palclient.licenses.expiry_advice import ExpiryAdvisor
from palclient.licenses.file.checks import check_expiry
from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import FeatureEntitlement, iter_entitlements
from palclient.licenses.file.supersede import get_start_date, is_valid_on
from palclient.licenses.overlapping_orders import SeatCounter
from palclient.licenses.versions import version_key
from palclient.text.diagnostics import Diagnostic, DiagnosticLog, Token, as_note
from palclient.text.excerpt import format_excerpt

_NOT_STARTED_ADVICE = (
    "No line for it is valid before that day (UTC). If this is a renewal, keep the current license"
    " installed too. Otherwise, ask the publisher for an earlier START date."
)


def check_dates(
    joined: LicenseFile, served: LicenseFile, today: date, *, has_main: bool = False
) -> list[Diagnostic]:
    """Return the warnings and notes about a license's expiry and start dates.

    Args:
        joined: All lines in the server's files, including those that start later.
        served: The lines that are served ``today``.
        today: The date of the check.
        has_main: Whether valid lines in the first file take priority over other files.
    """
    expiry_warnings = _check_expiring_lines(joined, served, today, has_main=has_main)
    return [*expiry_warnings, *_check_start_dates(joined, served, today)]


def _check_expiring_lines(
    joined: LicenseFile, served: LicenseFile, today: date, *, has_main: bool
) -> Iterator[Diagnostic]:
    """Yield a warning for each served line that has expired or expires within 30 days.

    There is no warning if a renewal is already installed, meaning that the server will still have
    as many seats for that version on the day after the line expires.
    """
    lines_by_number = {line.line: line for line in served.features}
    may_change = depends_on_date(joined)
    current_seats = SeatCounter(served)
    advisor = ExpiryAdvisor(joined)

    @cache
    def index_seats_on(day: date) -> SeatCounter:
        return SeatCounter(select_active_lines(joined, day, has_main=has_main))

    @cache
    def is_renewed(name: str, version: str, expiry: date) -> bool:
        if not (may_change and today <= expiry < date.max):
            return False
        next_day = expiry + timedelta(days=1)
        seats_before = _count_seats(current_seats, name, version, expiry)
        return _count_seats(index_seats_on(next_day), name, version, next_day) >= seats_before

    @cache
    def list_advice(name: str, expiry: date, default: str) -> list[str]:
        return [advice for _, advice in advisor.advise([name], expiry, today, default)]

    for warning in check_expiry(served, today):
        line = lines_by_number[warning.line]
        if line.expiry and not (line.count and is_renewed(line.name, line.version, line.expiry)):
            for advice in list_advice(line.name, line.expiry, warning.advice):
                yield replace(warning, advice=advice)


def _count_seats(counter: SeatCounter, name: str, version: str, day: date) -> int:
    min_version = version_key(version)
    return counter.count(
        name,
        lambda seats: is_valid_on(seats.line, day) and version_key(seats.version) >= min_version,
    )


def _check_start_dates(joined: LicenseFile, served: LicenseFile, today: date) -> list[Diagnostic]:
    """Report each feature whose only unexpired lines start after ``today``.

    That is a note, since a renewal may include a new add-on, unless nothing is usable ``today``.
    It is on the line that starts first. If that names a package, it also stands for the components
    that start with that line.
    """
    # The parser marks a line as superseded even if it is in effect until its successor starts.
    future_lines = [
        replace(line, superseded_by=None)
        for line in joined.features
        if get_start_date(line) > today and not line.is_expired(today)
    ]
    if not future_lines:
        return []
    usable_names = {seats.name for seats in _iter_grants(served) if is_valid_on(seats.line, today)}
    future_grants = _iter_grants(replace(joined, features=tuple(future_lines)))
    first_lines: dict[str, FeatureLine] = {}
    for seats in sorted(future_grants, key=lambda seats: get_start_date(seats.line)):
        if seats.name not in usable_names:
            first_lines.setdefault(seats.name, seats.line)
    log = DiagnosticLog()
    for name, line in first_lines.items():
        if name == line.name or first_lines.get(line.name) != line:
            message = f"{format_excerpt(name)} cannot be used until {get_start_date(line)}."
            log.warning(Token(line=line.line), message, _NOT_STARTED_ADVICE)
    return [*map(as_note, log.warnings)] if usable_names else log.warnings


def _iter_grants(license_file: LicenseFile) -> Iterator[FeatureEntitlement]:
    """Yield the entitlements, except upgrades and uncounted components, which grant nothing."""
    for seats in iter_entitlements(license_file):
        if seats.line.kind != "UPGRADE" and (seats.count or not seats.package):
            yield seats
