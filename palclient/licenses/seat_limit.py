"""The limit on a feature's seats, and the pasted orders that would exceed it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import replace

from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import PackageIndex, iter_entitlements
from palclient.licenses.overlapping_orders import can_be_served
from palclient.text.pacing import paced

MAX_POOL_SEATS = 10_000_000
"""The most seats that one feature may have. A server stores one bit for each seat."""

SEAT_LIMIT_ADVICE = (
    f"A server supports at most {MAX_POOL_SEATS:,} seats per feature. Ask the publisher for a"
    " license with fewer seats."
)


def find_oversized_orders(joined: LicenseFile) -> Iterator[FeatureLine]:
    """Yield each FEATURE line that repeats one in its file, and would exceed the seat limit.

    Such a line is ignored instead of being an error. Release 0.18.0 ignores every repeated line, so
    an error would keep a working server from starting after an upgrade.
    """
    repeats = set(_find_repeated_lines(joined))
    if not repeats:
        return
    packages = PackageIndex(joined)
    totals = Counter[str]()
    # Overlapping orders do not add up, so only the largest is part of a feature's total.
    largest = Counter[tuple[str, str | int]]()
    for line in paced(sorted(joined.features, key=lambda line: line.line in repeats)):
        unmarked = replace(line, superseded_by=None)  # It counts until its replacement starts.
        if not can_be_served(packages, unmarked):
            continue
        order = line.name if line.kind == "FEATURE" else line.line
        seats = Counter[str]()
        for entitlement in iter_entitlements(packages.isolate(unmarked)):
            seats[entitlement.name] += entitlement.count + entitlement.overdraft
        added = {name: count - largest[name, order] for name, count in seats.items()}
        if line.line in repeats and any(
            totals[name] + count > MAX_POOL_SEATS for name, count in added.items()
        ):
            yield line
            continue
        for name, count in added.items():
            totals[name] += max(count, 0)
            largest[name, order] += max(count, 0)


def _find_repeated_lines(joined: LicenseFile) -> Iterator[int]:
    """Yield the numbers of repeated FEATURE lines. A line does not repeat one that it replaces."""
    superseders = defaultdict[tuple[int, str], set[int | None]](set)
    for line in joined.features:
        if line.kind == "FEATURE" and line.count is not None:
            of_earlier_lines = superseders[joined.file_of(line.line), line.name]
            if not of_earlier_lines <= {line.line}:
                yield line.line
            of_earlier_lines.add(line.superseded_by)
