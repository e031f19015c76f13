"""Build a feature's usage, with its users and reservations, from ``lmstat`` output."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import date

from palclient.licenses.file.feature_lines import NO_EXPIRY, parse_date
from palclient.licenses.versions import version_key
from palclient.models import Holder
from palclient.text.excerpt import escape_unprintable, format_excerpt
from palclient.usage import FeatureUsage, Reservation, SeatHolder

# Not from strftime, which depends on the locale.
WEEKDAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")

_find_count = re.compile(r"\b(\d{1,18}) licenses?").search
_find_pid = re.compile(r"PID: (\d{1,18})").search
_match_number = re.compile(r"(\d{1,10})").fullmatch
_find_linger = re.compile(r"\(linger: (\d{1,18})(?: / (\d{1,18}))?").search
_match_screen = re.compile(r"$|[.:]|\d+\.\d+$").match


class FeatureUsageBuilder:
    """Accumulates the lines of one feature. ``heading`` holds its heading's regex groups."""

    def __init__(self, heading: Mapping[str, str]) -> None:
        self.name = heading["name"]
        # A heading with a vendor describes a single license, and its count excludes reservations.
        self.is_one_license = "vendor" in heading
        self._heading = heading
        self._licenses: list[Mapping[str, str]] = []
        self._reservations: list[Reservation] = []
        self._seats: list[SeatHolder] = []
        self._queue: list[SeatHolder] = []

    def add(
        self, kind: str, match: re.Match[str], today: date | None
    ) -> SeatHolder | Reservation | None:
        """Add a user, reservation or license line. Return the parsed user or reservation."""
        if kind == "user":
            seat = _parse_user_line(match, today)
            if match["queued"]:
                self._queue.append(seat)
            else:
                self._seats.append(seat)
            return seat
        if kind == "reservation":
            reservation = Reservation(
                type=match[2], name=escape_unprintable(match[3]), count=int(match[1])
            )
            self._reservations.append(reservation)
            return reservation
        self._licenses.append(match.groupdict())
        return None

    def remove(self, entries: Iterable[SeatHolder | Reservation]) -> None:
        """Remove entries that `add` returned."""
        removed_ids = set(map(id, entries))
        self._seats = [entry for entry in self._seats if id(entry) not in removed_ids]
        self._queue = [entry for entry in self._queue if id(entry) not in removed_ids]
        self._reservations = [entry for entry in self._reservations if id(entry) not in removed_ids]

    def matches_heading_count(self) -> bool:
        """Return whether the listed seats add up to the heading's in-use count."""
        used = self._heading.get("used")
        reserved = () if self.is_one_license else self._reservations
        listed = sum(entry.count for entry in self._seats) + sum(entry.count for entry in reserved)
        return used is not None and int(used) == listed

    def allows_single_entry(self) -> bool:
        """Return whether all entries are identical and consistent with the heading's counts."""
        entries: list[SeatHolder | Reservation] = [*self._seats, *self._queue, *self._reservations]
        if any(entry != entries[0] for entry in entries):
            return False
        if max_seats := self._heading.get("used") or self._heading.get("total"):
            return entries[0].count <= int(max_seats)
        # A heading with an error has no users.
        return bool(self._licenses) or "uncounted" in (self._heading.get("note") or "").lower()

    def finish(self) -> FeatureUsage:
        """Build the feature's usage from its heading and the lines collected below it."""
        newest_license = max(
            self._licenses, key=lambda line: version_key(line["version"]), default=None
        )
        expiry_dates = (_format_expiry(line["expiry"]) for line in self._licenses if line["expiry"])
        reserved = sum(reservation.count for reservation in self._reservations)
        if used := self._heading.get("used"):
            # lmstat counts idle reserved seats as in use, except in a single license's heading.
            in_use = int(used) - (0 if self.is_one_license else reserved)
        else:  # The oldest versions print no in-use count.
            in_use = sum(seat.count for seat in self._seats)
        note = ""
        if "total" not in self._heading:
            note = format_excerpt(self._heading.get("note") or "seats unknown")
        return FeatureUsage(
            feature=escape_unprintable(self.name),
            total=int(self._heading.get("total", 0)),
            in_use=max(0, in_use),
            reserved=reserved,
            queued=len(self._queue),
            holders=tuple(seat for seat in self._seats if not seat.linger_s),
            lingering=tuple(seat for seat in self._seats if seat.linger_s),
            queue=tuple(self._queue),
            reservations=tuple(self._reservations),
            version=_drop_unknown(newest_license["version"], "0.0") if newest_license else "",
            vendor=newest_license["vendor"] if newest_license else "",
            expires=max(expiry_dates, default=""),  # "permanent" sorts after all ISO dates.
            note=note,
        )


def _format_expiry(text: str) -> str:
    day = parse_date(text)
    return "permanent" if day == NO_EXPIRY else str(day or _drop_unknown(text, "unknown"))


def _drop_unknown(text: str, placeholder: str) -> str:
    """Escape ``text``, or return an empty string if it is the placeholder for an unknown value."""
    return "" if text == placeholder else escape_unprintable(text)


def _parse_user_line(match: re.Match[str], today: date | None) -> SeatHolder:
    count = _find_count(match["rest"])
    pid = _find_pid(match["rest"])
    linger = _find_linger(match["rest"])
    user, host, display, app = (
        _drop_unknown(name, "-") for name in _split_user_fields(match["who"])
    )
    # Some vendor daemons print the process ID in place of the application name.
    if numeric_app := _match_number(app):
        pid = pid or numeric_app
        app = ""
    return SeatHolder(
        id=match["handle"],
        holder=Holder(
            user=user, host=host, display=display, app=app, pid=int(pid[1]) if pid else 0
        ),
        count=int(count[1]) if count else 1,
        since="" if match["queued"] else _format_start_time(match, today),
        version=_drop_unknown(match["version"] or "", "0.0"),
        linger_s=float(linger[1]) if linger else 0.0,
        linger_total_s=float(linger[2] or 0) if linger else 0.0,
    )


def _split_user_fields(text: str) -> tuple[str, str, str, str]:
    """Split the start of a user line into user, host, display and application.

    User names may contain spaces, so the host is located by the display that follows it.
    """
    words = text.replace('"', "").split()
    host_index = 1
    for index in range(1, len(words) - 1):
        if _is_display(words[index + 1], words[index]):
            host_index = index
            break
    host, display, *app_words = (*words[host_index:], "", "")
    return " ".join(words[:host_index]), host, display, " ".join(app_words).strip()


def _is_display(word: str, host: str) -> bool:
    """Return whether a word is a terminal, an X11 display, or the host: ``PC7``, ``PC70.0``."""
    word = word.lower()
    name = host.lower().partition(".")[0]
    is_host = word.startswith(name) and _match_screen(word, len(name)) is not None
    return is_host or word.startswith(("/dev/", ":", "localhost:"))


def _format_start_time(match: re.Match[str], today: date | None) -> str:
    """Format a checkout's start time, with the year if it is given or can be inferred."""
    month = int(match["month"])
    day = int(match["day"])
    time = match["time"].rjust(5, "0")
    year = match["year"]
    if not year and today:
        year = _infer_year(month, day, match["weekday"], today)
    return f"{year}-{month:02}-{day:02}T{time}" if year else f"{month}/{day} {time}"


def _infer_year(month: int, day: int, weekday: str | None, today: date) -> int | None:
    """Infer the most recent year of a past date, preferring one in which the weekday matches."""
    latest_year = None
    for year in range(today.year + 1, today.year - 3, -1):
        with suppress(ValueError):  # February 29
            start = date(year, month, day)
            if (start - today).days <= 1:  # It may be tomorrow in the server's time zone.
                if WEEKDAYS[start.weekday()] == weekday:
                    return year
                latest_year = latest_year or year
    return latest_year
