"""Decide which of the users below an ``lmstat`` feature heading belong to that feature.

User lines do not name their feature. If ``grep`` or ``findstr`` removed a heading, its users appear
under the previous one. Users are therefore accepted only if the list is unbroken since the license
type line (``floating license``), or if their seats add up to the count in the heading.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date
from enum import IntEnum
from typing import NamedTuple

from palclient.lmstat.features import FeatureUsageBuilder
from palclient.lmstat.lines import ClassifiedLine
from palclient.usage import Reservation, SeatHolder

OMITTED_MESSAGE = "skipped because its feature is unknown"
_AMBIGUOUS_MESSAGE = "the output is filtered, so this user may belong to another feature"


class _GapKind(IntEnum):
    """What interrupts the list between its start and a user line."""

    NONE = 0
    STRAY_LINE = 1
    MISSING_LINES = 2


class _AmbiguousEntry(NamedTuple):
    line: int
    text: str
    entry: SeatHolder | Reservation
    gap: _GapKind


class FeatureSectionParser:
    """Parses the lines from one feature heading, indented by ``indent``, to the next."""

    def __init__(self, feature: FeatureUsageBuilder, indent: int) -> None:
        self.feature = feature
        self.indent = indent
        self._ambiguous_entries: list[_AmbiguousEntry] = []
        self._begin_license()

    def _begin_license(self) -> None:
        self._has_license_type = False
        self._has_users = False
        self._gap = _GapKind.NONE

    def add(self, line: ClassifiedLine, match: re.Match[str], today: date | None) -> None:
        """Add a user, reservation or license line to this feature.

        In filtered output, such as from ``grep``, a user may really belong to a feature whose
        heading is missing. Users are therefore marked as ambiguous unless they follow the
        "floating license" line with no gap (blank, unrecognized or omitted lines) in between.
        """
        entry = self.feature.add(line.kind, match, today)
        if entry is None:  # Not a user or reservation, but a license line, which starts a new list.
            self._begin_license()
            return
        if line.follows_gap:
            self.add_stray_line()
        self._has_users = True
        if self._gap or not self._has_license_type:
            self._ambiguous_entries.append(
                _AmbiguousEntry(line.number, line.text, entry, self._gap)
            )

    def add_license_type(self) -> None:
        """Record a license type line. A repeated one means that a license line was filtered out."""
        if self._has_license_type or self._has_users:
            self.add_omission()
        self._has_license_type = True

    def add_stray_line(self) -> None:
        """Record a line that would not normally appear within a list of users."""
        if self._has_users:
            self._gap = max(self._gap, _GapKind.STRAY_LINE)

    def add_omission(self) -> None:
        """Record that lines were filtered out here."""
        self._gap = _GapKind.MISSING_LINES

    def drop_ambiguous_users(self) -> Iterator[tuple[int, str, str]]:
        """Remove users that may belong to another feature, and yield warnings about them.

        In filtered output, another feature's heading may be missing wherever the list of users has
        a gap (stray or omitted lines). Each warning is ``(line number, message, line text)``.
        """
        ambiguous = self._ambiguous_entries
        if not ambiguous:
            return
        if self.feature.matches_heading_count():
            # The seats add up to the heading's total, so reject only users after omitted lines.
            rejected = [item for item in ambiguous if item.gap is _GapKind.MISSING_LINES]
        elif self.feature.allows_single_entry() and not any(item.gap for item in ambiguous):
            # All entries are the same user, as after a grep for that name. Keep them, but warn.
            rejected = []
            yield ambiguous[0].line, _AMBIGUOUS_MESSAGE, ambiguous[0].text
        else:
            rejected = ambiguous
        self.feature.remove(item.entry for item in rejected)
        for item in rejected:
            yield item.line, OMITTED_MESSAGE, item.text
