"""PACKAGE lines: which FEATURE line enables which package, and what that licenses."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import date

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine, parse_date
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.versions import version_key

COMPONENTS_LIMIT = 100_000
"""Components of a file, counted once for each line that enables them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entitlement:
    """The seats that ``line`` gives to one feature: its own, or a component of ``package``.

    ``count`` is 0 if they are uncounted; ``overdraft`` more may be used.
    """

    name: str
    version: str
    count: int
    overdraft: int
    vendor_string: str
    line: FeatureLine
    package: PackageLine | None = None


def entitlements(license_file: LicenseFile) -> Iterator[Entitlement]:
    """Yield what the lines that are not superseded license: their features, then components."""
    yield from (_own(line) for line in license_file.features if not line.superseded_by)
    for line, package, fits in enabled_packages(license_file):
        own = _own(line)
        for part in package.components if fits else ():
            factor = 1 if part.count is None else part.count
            if factor and part.name != package.name:
                yield replace(
                    own,
                    name=part.name,
                    version=part.version or line.version,
                    count=own.count * factor,
                    overdraft=own.overdraft * factor,
                    package=package,
                )


def _own(line: FeatureLine) -> Entitlement:
    return Entitlement(
        name=line.name,
        version=line.version,
        count=line.count or 0,
        overdraft=int(line.attribute("OVERDRAFT") or 0),
        vendor_string=line.attribute("VENDOR_STRING") or "",
        line=line,
    )


def enabled_packages(license_file: LicenseFile) -> Iterator[tuple[FeatureLine, PackageLine, bool]]:
    """Yield each enabling line, its package, and whether that is within `COMPONENTS_LIMIT`.

    A line enables the first package with its name, vendor and version, or else without a version.
    So a copy of a PACKAGE line adds no seats. Among joined files it looks in its own file first:
    a renewal may have other components than the order before it.
    """
    packages: dict[object, PackageLine] = {}
    for each in _not_superseded(license_file.packages):
        for file in (license_file.file_of(each.line), None):
            version = version_key(each.version or "")
            packages.setdefault((file, each.vendor, each.name, version), each)
    if not packages:
        return
    room = COMPONENTS_LIMIT
    for line in license_file.features:
        fitting = (
            packages.get((file, line.vendor, line.name, version))
            for file in (license_file.file_of(line.line), None)
            for version in (version_key(line.version), ())
        )
        package = next(filter(None, fitting), None)
        if package and line.kind != "UPGRADE" and not line.superseded_by:
            room -= len(package.components)
            yield line, package, room >= 0


def _not_superseded(packages: tuple[PackageLine, ...]) -> list[PackageLine]:
    dated = [(one, parse_date(one.attribute("ISSUED") or "") or date.min) for one in packages]
    latest: dict[tuple[str, str], date] = {}
    for package, issued in dated:
        names = package.attribute("SUPERSEDE")
        for name in () if names is None else names.split() or [package.name]:
            latest[package.vendor, name] = max(issued, latest.get((package.vendor, name), issued))
    return [one for one, issued in dated if issued >= latest.get((one.vendor, one.name), issued)]
