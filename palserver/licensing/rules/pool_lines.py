"""Turn a license file into the license lines of each pool, as the licensing rules need them.

Some license lines have a restriction that the server cannot enforce, such as PLATFORMS. When the
argument ``strict`` is true, as it always is in palserver, such a line gives no seats. The fake
triad can turn ``strict`` off, and then serves the line and ignores the restriction.

``strict`` also keeps the server's folders out of the denials that name a license file.
"""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, date, datetime

from palclient.licenses import enforcement
from palclient.licenses.enforcement import find_unserved_lines
from palclient.licenses.file.feature_lines import parse_date
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import (
    FeatureEntitlement,
    iter_enabled_packages,
    iter_entitlements,
)
from palclient.licenses.overlapping_orders import map_overlapping_orders
from palclient.text.lexical import is_number
from palserver.licensing.rules.borrowing import DEFAULT_BORROW_S
from palserver.model.license_lines import DEFAULT_SORT, PoolLine
from palserver.model.timing import HOUR_S, LONG_AGO, NEVER

_DUP_GROUP_FIELDS = {"U": "user", "H": "host", "D": "display"}


def build_pool_lines(
    license_file: LicenseFile, *, strict: bool = True
) -> dict[str, tuple[PoolLine, ...]]:
    """Return the license lines of each feature, in the order in which their seats are numbered.

    The regular seats come first, then the overdraft seats, and then the seats of any rivals. With
    this order, adding or removing a rival does not renumber the other seats.

    With ``strict``, a line is left out if it has a restriction that the server does not enforce,
    such as PLATFORMS.
    """
    rivalries = map_overlapping_orders(license_file)
    ignored = {line for line, _ in find_unserved_lines(license_file, strict=strict)}
    is_suite = {package.line: enforcement.is_suite(package) for package in license_file.packages}
    suites = {
        line.line for line, one, _ in iter_enabled_packages(license_file) if is_suite[one.line]
    }
    vendors = dict.fromkeys(vendor.name for vendor in license_file.vendors)
    pools: dict[str, list[PoolLine]] = {}
    # The keywords of a line are read once for all its components.
    read: dict[tuple[int, bool], PoolLine] = {}
    for each in iter_entitlements(license_file):
        if each.line.line in ignored:
            continue
        # A line with AUTH= is served by the common daemon.
        daemon = each.line.vendor if each.line.vendor in vendors else next(iter(vendors))
        key = each.line.line, each.package is None
        if key not in read:
            source = _format_location(license_file, each.line.line, strict=strict)
            read[key] = _parse_license_line(each, source, daemon, is_suite=each.line.line in suites)
        line = replace(read[key], version=each.version, seats=each.count)
        if rivalry := rivalries.get(each.line.line):
            rival = each.line.line if each.line.line in license_file.rivals else 0
            line = replace(line, overlap_group=rivalry, overlap_rank=rival)
        pool = pools.setdefault(each.name, [])
        pool.append(line)
        if each.overdraft:
            pool.append(replace(line, seats=each.overdraft, max_borrow_s=0.0, is_overdraft=True))
    return {
        name: tuple(sorted(pool, key=lambda line: (line.overlap_rank, line.is_overdraft)))
        for name, pool in pools.items()
    }


def features_with_ignored_lines(license_file: LicenseFile) -> frozenset[str]:
    """Return the names of the features that have a license line which the server ignores.

    An example is a line with PLATFORMS, which the server cannot enforce. If such a line licenses a
    package, its components are returned too.
    """
    ignored = {line for line, _ in find_unserved_lines(license_file)}
    names = {line.name for line in license_file.features if line.line in ignored}
    names.update(each.name for each in iter_entitlements(license_file) if each.line.line in ignored)
    return frozenset(names)


def _format_location(license_file: LicenseFile, number: int, *, strict: bool) -> str:
    """Return the file and line of license line ``number`` as text, such as ``a.lic, line 3``.

    Clients see this text in denials. With ``strict``, the text does not reveal the server's
    folders. It then has only the file's name, or the words "license file" if the server has just
    one file.
    """
    path, line = license_file.locate(number)
    if strict:
        path = re.split(r"[/\\]", path)[-1] if path and license_file.parts else None
    return f"{path or 'license file'}, line {line}"


def _parse_license_line(
    each: FeatureEntitlement, source: str, daemon: str, *, is_suite: bool
) -> PoolLine:
    """Read the dates and keywords of a FEATURE or INCREMENT line into a `PoolLine`."""
    line = each.line
    start = parse_date(line.attribute("START") or "")
    sort = line.attribute("sort") or ""
    for_suite = line.attribute("SUITE_DUP_GROUP") if is_suite and not each.package else None
    return PoolLine(
        version=each.version,
        seats=each.count,
        from_s=_midnight_s(start) if start else LONG_AGO,
        until_s=_midnight_s(line.expiry) + 24 * HOUR_S if line.expiry else NEVER,
        max_borrow_s=_parse_borrow_s(line.attribute("BORROW")),
        source=source,
        vendor=daemon,
        vendor_string=each.vendor_string,
        shared_by=_parse_dup_group((for_suite or line.attribute("DUP_GROUP") or "NONE").upper()),
        package=line.name if each.package else "",
        suite=line.name if each.package and is_suite else "",
        sort=int(sort) if is_number(sort) else DEFAULT_SORT,
    )


def _parse_dup_group(letters: str) -> tuple[str, ...] | None:
    """Return the fields that a value of DUP_GROUP compares; None if seats are not shared.

    The letter V stands for vendor data, which clients do not send. So a value with a V shares no
    seats.

    >>> [_shared_by(each) for each in ("UH", "SITE", "NONE", "UV")]
    [('user', 'host'), (), None, None]
    """
    if letters == "NONE" or "V" in letters:
        return None
    if letters == "SITE":
        return ()
    return tuple(name for letter, name in _DUP_GROUP_FIELDS.items() if letter in letters)


def _parse_borrow_s(hours: str | None) -> float:
    """Return the longest loan in seconds, given the value ``hours`` of a line's BORROW keyword.

    None, for a line without BORROW, gives 0. BORROW without a value gives one week.
    """
    if hours is None:
        return 0.0
    return int(hours) * HOUR_S if hours else DEFAULT_BORROW_S


def _midnight_s(day: date) -> float:
    """The start of a day (UTC), in seconds since 1970."""
    return datetime(day.year, day.month, day.day, tzinfo=UTC).timestamp()
