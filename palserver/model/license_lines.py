"""The license lines behind a pool, and which of its seats they cover now (-10, -21, -31).

Each line adds its seats, in the order of the file: the first five seats of a pool may end this
year, and its last two may be for an older version.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from palserver.model.problems import ProblemReply, problem, utc_text
from palserver.model.timing import LONG_AGO, NEVER

EVERY_SEAT = -1
"""As bits: all seats of a pool without license lines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LicensedLine:
    """A FEATURE or INCREMENT line.

    Attributes:
        version: The highest version that its seats are for.
        from_s: Start, in seconds since 1970.
        until_s: End, in seconds since 1970.
        borrow_s: How long its seats may be borrowed (BORROW), in seconds; 0: not at all.
        source: Its place, such as ``license.dat, line 5``.
        vendor: The vendor daemon that serves it.
    """

    version: str
    seats: int
    from_s: float = LONG_AGO
    until_s: float = NEVER
    borrow_s: float = 0.0
    source: str = ""
    vendor: str = ""

    def is_valid_at(self, wall_s: float) -> bool:
        """Whether the line has started and has not expired."""
        return self.from_s <= wall_s < self.until_s


def licensed_seats(lines: Sequence[LicensedLine], version: str, wall_s: float) -> int:
    """The seats of a pool that are licensed for this version now, as bits."""
    return seats_of(lines, lambda line: _covers(line, version) and line.is_valid_at(wall_s))


def seats_of(lines: Sequence[LicensedLine], is_wanted: Callable[[LicensedLine], bool]) -> int:
    """The seats of a pool that the wanted lines provide, as bits."""
    bits = first = 0
    for line in lines:
        if is_wanted(line):
            bits |= ((1 << line.seats) - 1) << first
        first += line.seats
    return bits


def summary(lines: Sequence[LicensedLine], wall_s: float) -> dict[str, object]:
    """What the usage report says of a pool: the seats that are valid now, and their license."""
    valid = [line for line in lines if line.is_valid_at(wall_s)]
    until_s = max(line.until_s for line in valid or lines)
    return {
        "total": sum(line.seats for line in valid),
        "version": max((line.version for line in valid or lines), key=_version_key),
        "vendor": (valid or lines)[0].vendor,
        "expires": "permanent" if until_s == NEVER else utc_text(until_s - 1)[:10],
    }


def refusal(
    feature: str, lines: Sequence[LicensedLine], version: str, wall_s: float
) -> ProblemReply | None:
    """Say why no seat of this pool is licensed for this version now; None when one is."""
    if licensed_seats(lines, version, wall_s):
        return None
    covering = [line for line in lines if _covers(line, version)]
    if not covering:
        line = max(lines, key=lambda line: _version_key(line.version))
        name = "version-not-covered"
        reason = f"{feature!r} is licensed up to version {line.version}, not for {version}"
    elif coming := [line for line in covering if line.from_s > wall_s]:
        line = min(coming, key=lambda line: line.from_s)
        name = "not-started"
        reason = f"The license of {feature!r} starts on {utc_text(line.from_s)[:10]}"
    else:
        line = max(covering, key=lambda line: line.until_s)
        name = "expired"
        last_day = utc_text(line.until_s - 1)[:10]
        reason = f"The license of {feature!r} has expired: its last day was {last_day}"
    detail = f"{reason} ({line.source})." if line.source else f"{reason}."
    return problem(name, detail, feature=feature)


def _covers(line: LicensedLine, version: str) -> bool:
    return _version_key(version) <= _version_key(line.version)


def _version_key(version: str) -> tuple[float, ...]:
    """Order versions: as a decimal number, so 8.10 is 8.1; with more dots, number by number.

    A text that is not a version sorts last.
    """
    parts = version.split(".")
    if not all(part.isascii() and part.isdecimal() and len(part) <= 10 for part in parts):
        return (inf,)
    return (float(version),) if len(parts) <= 2 else tuple(map(float, parts))
