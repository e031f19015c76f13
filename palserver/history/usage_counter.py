"""Count the use of seats by day, feature and user. Days are those of the server's time zone."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from operator import attrgetter
from typing import NamedTuple

ALL_USERS = ""
"""The user in the row of a whole feature. The protocol allows no such name."""


class UsageRow(NamedTuple):
    """The use of a feature by one user, or by all, on one day.

    Rows with the same first three members combine: ``peak`` and ``limit`` by their maximum, the
    others by their sum. ``limit`` counts the licensed seats, ``no_seat`` the jobs that were
    denied or gave up waiting, and that more seats would have served.
    """

    day: str
    feature: str
    user: str
    peak: int
    limit: int
    seat_s: float
    checkouts: int
    denials: int
    no_seat: int
    queued: int


class _DailyTotals:
    __slots__ = ("checkouts", "denials", "limit", "no_seat", "peak", "queued", "seat_s")

    def __init__(self, limit: int) -> None:
        self.peak = self.checkouts = self.denials = self.no_seat = self.queued = 0
        self.limit, self.seat_s = limit, 0.0


_values = attrgetter(*UsageRow._fields[3:])


class UsageCounter:
    """Who holds how many seats, and the sums that `take_rows` has not taken yet.

    Times are seconds since 1970.

    Attributes:
        held: By feature and user, the seats, and until when their time is counted.
    """

    def __init__(self) -> None:
        self.held: dict[tuple[str, str], tuple[int, float]] = {}
        self._totals: dict[tuple[str, str, str], _DailyTotals] = {}
        self._limits: Mapping[str, int] = {}
        self._day, self._day_start_s, self._day_end_s = "", 0.0, 0.0

    def adjust_seats(self, feature: str, user: str, seats: int, at_s: float) -> None:
        """Count the time until ``at_s``, and add ``seats``, which may be negative."""
        held, since_s = self.held.pop((feature, user), (0, at_s))
        while since_s < at_s:
            sums = self._select_day_totals(feature, user, since_s)
            sums.seat_s += held * (min(at_s, self._day_end_s) - since_s)
            sums.peak = max(sums.peak, held)
            since_s = self._day_end_s
        held += seats
        if held > 0:
            self.held[feature, user] = held, at_s
        if seats > 0:
            sums = self._select_day_totals(feature, user, at_s)
            sums.peak = max(sums.peak, held)

    def shift_clock(self, seconds: float) -> None:
        """Go on by a clock that is ahead of the last one by so much, and count no time for that."""
        self.held = {key: (seats, since_s + seconds) for key, (seats, since_s) in self.held.items()}

    def count_event(
        self, feature: str, user: str, word: str, at_s: float, *, no_seat: bool
    ) -> None:
        """Count an event, given by its word in the debug log."""
        sums = self._select_day_totals(feature, user, at_s)
        sums.checkouts += word == "OUT"
        sums.denials += word == "DENIED"
        sums.no_seat += no_seat
        sums.queued += word == "QUEUED"

    def set_limits(self, limits: Mapping[str, int], at_s: float) -> None:
        """Note the licensed seats of each feature, also for the days that follow."""
        self._limits = limits
        for feature, limit in limits.items():
            sums = self._select_day_totals(feature, ALL_USERS, at_s)
            sums.limit = max(sums.limit, limit)

    def pop_rows(self) -> list[UsageRow]:
        """Return what was counted since the last call."""
        taken, self._totals = self._totals, {}
        return [UsageRow._make(key + _values(sums)) for key, sums in taken.items()]

    def _select_day_totals(self, feature: str, user: str, at_s: float) -> _DailyTotals:
        if not self._day_start_s <= at_s < self._day_end_s:
            day = local_day(at_s)
            midnight = datetime.combine(day, time())
            self._day, self._day_start_s = day.isoformat(), midnight.timestamp()
            self._day_end_s = (midnight + timedelta(days=1)).timestamp()
        key = self._day, feature, user
        if key not in self._totals:
            self._totals[key] = _DailyTotals(
                self._limits.get(feature, 0) if user == ALL_USERS else 0
            )
        return self._totals[key]


def local_day(at_s: float) -> date:
    """Return the day of a time, in seconds since 1970."""
    return datetime.fromtimestamp(at_s, UTC).astimezone().date()
