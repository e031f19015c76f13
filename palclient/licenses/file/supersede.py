"""Resolve SUPERSEDE, with which a license line replaces lines that were issued earlier."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import date
from itertools import groupby

from palclient.licenses.file.feature_lines import FeatureLine, parse_date


def mark_superseded(features: Iterable[FeatureLine]) -> Iterator[FeatureLine]:
    """Yield the lines, setting ``superseded_by`` on those that a newer line replaces.

    ``SUPERSEDE`` replaces older lines of the same feature, and ``SUPERSEDE="f1 f2"`` those of the
    listed features. A line's date is ``ISSUED=``, falling back to ``START=``. Undated lines count
    as the oldest, and lines with the same date do not replace each other.
    """
    features = tuple(features)
    # (vendor, feature) -> the date and line number of the newest line that supersedes it.
    newest: dict[tuple[str, str], tuple[date, int]] = {}
    for line in features:
        for key in list_superseded(line):
            newest[key] = max(newest.get(key, (date.min, 0)), (_get_issue_date(line), line.line))
    for line in features:
        cutoff_date, line_number = newest.get((line.vendor, line.name), (date.min, 0))
        if _get_issue_date(line) < cutoff_date:
            yield replace(line, superseded_by=line_number)
        else:
            yield line


def find_superseding_lines(features: Iterable[FeatureLine]) -> dict[FeatureLine, FeatureLine]:
    """Map each superseded line to the SUPERSEDE line that replaces it.

    If there are several, the one with the earliest START is chosen, because the old line stops
    being served on that day.
    """
    replacements: dict[FeatureLine, FeatureLine] = {}
    first_to_start: dict[tuple[str, str], FeatureLine] = {}  # By (vendor, feature).
    newest_first = sorted(features, key=_get_issue_date, reverse=True)
    for _, group in groupby(newest_first, key=_get_issue_date):
        same_day_lines = list(group)
        # Use two passes, so that lines issued on the same day do not replace each other.
        for line in same_day_lines:
            if newer_line := first_to_start.get((line.vendor, line.name)):
                replacements[line] = newer_line
        for line in same_day_lines:
            for key in list_superseded(line):
                first_to_start[key] = min(first_to_start.get(key, line), line, key=get_start_date)
    return replacements


def get_start_date(line: FeatureLine) -> date:
    """Return the first valid day of a line, or ``date.min`` if it has no START."""
    return parse_date(line.attribute("START") or "") or date.min


def is_valid_on(line: FeatureLine, day: date) -> bool:
    """Return whether a line has started and has not expired. It may still be superseded."""
    return get_start_date(line) <= day and not line.is_expired(day)


def _get_issue_date(line: FeatureLine) -> date:
    return line.issued or date.min


def list_superseded(line: FeatureLine) -> list[tuple[str, str]]:
    """Return the features whose older lines ``line`` replaces, as pairs of vendor and name.

    The list is empty unless ``line`` has the keyword SUPERSEDE and an issue date.
    """
    names = line.attribute("SUPERSEDE")
    if names is None or line.issued is None:
        return []
    return [(line.vendor, name) for name in names.split() or [line.name]]
