"""Which of the users below a heading of ``lmstat`` belong to its feature.

A user's line does not name the feature. If ``grep`` or ``findstr`` has removed a heading, its users
follow those of another. So they are taken only from a list that is unbroken since the license's
type (``floating license``), or else if their seats add up to the count in the heading.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date
from enum import IntEnum
from typing import NamedTuple

from palclient.lmstat.features import Feature
from palclient.lmstat.lines import Line
from palclient.models import Reservation, SeatHolder

LEFT_OUT = "left out, since its feature is not known"
_UNPROVEN = "the output is filtered, so this user may belong to a missing heading"


class _Gap(IntEnum):
    """What stands between a user and the start of the list."""

    NONE = 0
    STRAY_LINE = 1
    MISSING_LINES = 2


class _Doubt(NamedTuple):
    line: int
    text: str
    entry: SeatHolder | Reservation
    gap: _Gap


class Section:
    """The lines from the heading of ``feature``, which has ``indent``, to the next heading."""

    def __init__(self, feature: Feature, indent: int) -> None:
        self.feature, self.indent = feature, indent
        self._doubts: list[_Doubt] = []
        self._begin_license()

    def _begin_license(self) -> None:
        self._has_type = self._has_users = False
        self._gap = _Gap.NONE

    def add(self, line: Line, found: re.Match[str], today: date | None) -> None:
        """Add a line about a user, a reservation or a license."""
        entry = self.feature.add(line.kind, found, today)
        if entry is None:
            self._begin_license()
            return
        if line.is_apart:
            self.add_stray_line()
        self._has_users = True
        if self._gap or not self._has_type:
            self._doubts.append(_Doubt(line.number, line.text, entry, self._gap))

    def add_type(self) -> None:
        """Note the type of a license. A second one is that of a license whose name is missing."""
        if self._has_type or self._has_users:
            self.add_omission()
        self._has_type = True

    def add_stray_line(self) -> None:
        """Note a line that does not stand between the users of a license."""
        if self._has_users:
            self._gap = max(self._gap, _Gap.STRAY_LINE)

    def add_omission(self) -> None:
        """Note that lines were removed here."""
        self._gap = _Gap.MISSING_LINES

    def close(self) -> Iterator[tuple[int, str, str]]:
        """Remove the users that may be another feature's; yield line, warning and text of each."""
        if not self._doubts:
            return
        first = self._doubts[0]
        if self.feature.adds_up():
            foreign = [each for each in self._doubts if each.gap is _Gap.MISSING_LINES]
        # As from a search for one user.
        elif self.feature.has_room_for_lone_entry() and not any(one.gap for one in self._doubts):
            foreign = []
            yield first.line, _UNPROVEN, first.text
        else:
            foreign = self._doubts
        self.feature.remove(each.entry for each in foreign)
        for each in foreign:
            yield each.line, LEFT_OUT, each.text
