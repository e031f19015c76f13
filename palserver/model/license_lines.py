"""The license lines behind a pool, and which seats they give for a version at a time.

Each line adds a range of seat numbers, its `SeatSpan`, in the order of the file: the first five seats
of a pool may end this year, and its last two may be for an older version.

*Rival orders* are FEATURE lines of one name in different files
(``palclient.licenses.overlapping_orders``). Each has its own seat numbers, but together they give
only as many seats as the largest. So count seats with `count_seats`: a sum would grant more than
was bought.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from palclient.licenses.versions import version_key
from palserver.model.problems import ApiResponse, format_utc, problem_response
from palserver.model.timing import LONG_AGO, NEVER

DEFAULT_SORT = 100
"""The ``sort=`` of a line without one, as in FLEXnet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolLine:
    """What a FEATURE or INCREMENT line adds to one pool.

    Attributes:
        version: The highest version that its seats are for.
        from_s: Start, in seconds since 1970.
        until_s: End, in seconds since 1970.
        borrow_s: How long its seats may be borrowed (BORROW), in seconds; 0: not at all.
        source: Its place, such as ``license.dat, line 5``.
        vendor: The vendor daemon that serves it.
        shared_by: The members of the holder in which checkouts must agree to share seats
            (DUP_GROUP); None if they never do.
        package: The package that it is a component of, or empty.
        suite: The same, if each of its seats also needs a seat of that package.
        is_overdraft: These are the extra seats of the line's OVERDRAFT.
        shows_terms: Whether grants name its end and its ``vendor_string``.
        sort: Lines with a lower number are used first.
        rivalry: Names the set of rival orders that the line belongs to; empty if it has no rivals.
        rival: Tells the orders of a set apart: 0 for the winner, and for a line without rivals.
    """

    version: str
    seats: int
    from_s: float = LONG_AGO
    until_s: float = NEVER
    max_borrow_s: float = 0.0
    source: str = ""
    vendor: str = ""
    vendor_string: str = ""
    shared_by: tuple[str, ...] | None = None
    package: str = ""
    suite: str = ""
    is_overdraft: bool = False
    shows_terms: bool = True
    sort: int = DEFAULT_SORT
    overlap_group: str = ""
    overlap_rank: int = 0

    def is_valid_at(self, wall_s: float) -> bool:
        """Whether the line has started and has not expired."""
        return self.from_s <= wall_s < self.until_s


class SeatSpan(NamedTuple):
    """A license line, and the numbers of its seats in the pool."""

    line: PoolLine
    seats: range


def all_spans(lines: Iterable[PoolLine]) -> list[SeatSpan]:
    """Number the seats of a pool's lines."""
    spans = []
    first = 0
    for line in lines:
        spans.append(SeatSpan(line, range(first, first + line.seats)))
        first += line.seats
    return spans


def valid_spans(
    lines: Iterable[PoolLine], wall_s: float, max_overdraft: int | None = None
) -> list[SeatSpan]:
    """The seats that are valid now, with at most ``max_overdraft`` of overdraft."""
    spans = [span for span in all_spans(lines) if span.line.is_valid_at(wall_s)]
    if max_overdraft is None:
        return spans
    allowed = Counter[str]()
    for at, (line, seats) in enumerate(spans):
        if line.is_overdraft:
            # A rival shares the overdraft that its winner was allowed, so that is not taken twice.
            shared = allowed[line.overlap_group] if line.overlap_rank else 0
            spans[at] = SeatSpan(line, seats[: shared + max_overdraft])
            added = max(0, len(spans[at].seats) - shared)
            allowed[line.overlap_group] += added
            max_overdraft -= added
    return spans


def count_seats(spans: Iterable[SeatSpan], pool: Sequence[SeatSpan] | None = None) -> int:
    """How many of these seats can be held at a time.

    If they are only some of the valid seats, pass all as ``pool``: rival orders together carry as
    many seats as the largest of them, which may be among the others.
    """
    seats = 0
    shared = []
    for span in spans:
        if span.line.overlap_group:
            shared.append(span)
        else:
            seats += len(span.seats)
    if not shared:
        return seats
    pool = pool or shared
    for rivalry in {span.line.overlap_group for span in shared}:
        own = [span for span in shared if span.line.overlap_group == rivalry]
        regular = sum(len(span.seats) for span in own if not span.line.is_overdraft)
        overdraft = sum(len(span.seats) for span in own if span.line.is_overdraft)
        most_regular = largest_order_size(
            [span for span in pool if not span.line.is_overdraft], rivalry
        )
        seats += min(min(regular, most_regular) + overdraft, largest_order_size(pool, rivalry))
    return seats


def largest_order_size(pool: Iterable[SeatSpan], rivalry: str) -> int:
    """How many seats the largest of some rival orders has in a pool."""
    by_order = Counter[int]()
    for line, seats in pool:
        if line.overlap_group == rivalry:
            by_order[line.overlap_rank] += len(seats)
    return max(by_order.values(), default=0)


def count_for_version(pool: Sequence[SeatSpan], version: str) -> int:
    """How many seats of a pool can run this version at a time."""
    return count_seats([span for span in pool if covers_version(span.line, version)], pool)


def has_overlapping_orders(lines: Iterable[PoolLine]) -> bool:
    """Whether some of these lines are rival orders."""
    return any(line.overlap_rank for line in lines)


def describe_orders(lines: Iterable[PoolLine]) -> str:
    """Name each line: ``5 of version 1.0 and 2 of version 2.0 until 2030-12-31``."""
    return " and ".join(
        f"{line.seats}{' overdraft' * line.is_overdraft} of version {line.version}"
        + ("" if line.until_s == NEVER else f" until {format_expiry_date(line.until_s)}")
        for line in lines
    )


def describe_seats(lines: Sequence[PoolLine], wall_s: float) -> str:
    """The seats that are valid now, and the others: ``3 seats (2 expired)``."""
    valid = count_seats(valid_spans(lines, wall_s))
    others = {
        "expired": sum(line.seats for line in lines if line.until_s <= wall_s),
        "not started": sum(line.seats for line in lines if wall_s < min(line.from_s, line.until_s)),
    }
    rest = ", ".join(f"{seats} {why}" for why, seats in others.items() if seats)
    text = f"{valid} seat{'s' * (valid != 1)}" + (f" ({rest})" if rest else "")
    if has_overlapping_orders(lines):
        orders = describe_orders(line for line in lines if line.is_valid_at(wall_s))
        return f"{text} at a time, out of {orders}"
    return text


def lines_for_seats(spans: Iterable[SeatSpan], indexes: Sequence[int]) -> list[PoolLine]:
    """The lines that have one of these seats, which must be sorted."""
    return [
        line
        for line, seats in spans
        if bisect_left(indexes, seats.start) < bisect_left(indexes, seats.stop)
    ]


def format_expiry_date(until_s: float) -> str:
    """The end of a line as the protocol has it: ``2030-12-31`` or ``permanent``."""
    return "permanent" if until_s == NEVER else format_utc(until_s - 1)[:10]


def summarize_pool(
    lines: Sequence[PoolLine], wall_s: float, max_overdraft: int | None = None
) -> dict[str, object]:
    """What the usage report says of a pool: the seats that are valid now, and their license."""
    spans = valid_spans(lines, wall_s, max_overdraft)
    valid = [span.line for span in spans]
    total = count_seats(spans)
    overdraft = total - count_seats(span for span in spans if not span.line.is_overdraft)
    until_s = max(line.until_s for line in valid or lines)
    versions = sorted({line.version for line in valid or lines}, key=version_key, reverse=True)
    return {
        "total": total,
        **({"overdraft": overdraft} if overdraft else {}),
        **({"orders": describe_orders(valid)} if has_overlapping_orders(valid) else {}),
        "version": versions[0],
        **({"lower_versions": versions[1:]} if versions[1:] else {}),
        "vendor": (valid or lines)[0].vendor,
        "expires": format_expiry_date(until_s),
    }


def deny_if_unlicensed(
    feature: str, lines: Sequence[PoolLine], version: str, wall_s: float
) -> ApiResponse | None:
    """Say why no seat of this pool is licensed for this version now; None when one is."""
    covering = [line for line in lines if covers_version(line, version)]
    if any(line.is_valid_at(wall_s) for line in covering):
        return None
    if not covering:
        line = max(lines, key=lambda line: version_key(line.version))
        name = "version-not-covered"
        reason = f"{feature!r} is licensed up to version {line.version}, not for {version}"
    elif coming := [line for line in covering if line.from_s > wall_s]:
        line = min(coming, key=lambda line: line.from_s)
        name = "not-started"
        reason = f"The license of {feature!r} starts on {format_utc(line.from_s)[:10]} in UTC"
    else:
        line = max(covering, key=lambda line: line.until_s)
        name = "expired"
        last = format_expiry_date(line.until_s)
        reason = f"The license of {feature!r} has expired: its last day was {last} in UTC"
    detail = f"{reason} ({line.source})." if line.source else f"{reason}."
    return problem_response(name, detail, feature=feature)


def covers_version(line: PoolLine, version: str) -> bool:
    """Whether a line licenses this version. No line covers a text that is not a version."""
    return () < version_key(version) <= version_key(line.version)
