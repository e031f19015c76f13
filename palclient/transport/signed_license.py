"""Determine the most seats that the publisher's signatures allow a server to grant."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import date
from functools import cache
from math import inf
from typing import TypeVar

from palclient.core.wire.signatures import SignedLicense, SignedSeats
from palclient.errors import LicenseFileError
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import (
    FeatureEntitlement,
    PackageKey,
    get_package_key,
    iter_components,
    iter_entitlements,
    list_package_keys,
    make_entitlement,
)
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SignatureStatus, check_signature
from palclient.licenses.file.supersede import get_start_date

_Value = TypeVar("_Value")


def read_signed_license(text: str, publisher_keys: Collection[bytes]) -> SignedLicense | None:
    """Parse a license file, and return what the publisher's signatures cover, or None if nothing.

    A feature that is part of a package counts only if both the PACKAGE line and the FEATURE line
    that enables the package are signed.
    """
    try:
        license_file = read_license_file(text.encode())
    except (LicenseFileError, UnicodeEncodeError):
        return None
    index = _SeatIndex(license_file, _find_signed_lines(license_file, publisher_keys))
    if not index.features:
        return None
    return SignedLicense(
        server_keys=frozenset(server.key for server in license_file.servers if server.key),
        seats=_LazyMapping(index.features, index.list_seats),
        tampered=frozenset(index.tampered),
        terms=_LazyMapping(index.features, index.list_terms),
    )


def _find_signed_lines(license_file: LicenseFile, publisher_keys: Collection[bytes]) -> set[int]:
    """Return the line numbers of the features and packages that have a valid signature."""
    lines: list[FeatureLine | PackageLine] = [*license_file.features, *license_file.packages]
    return {
        line.line
        for line in lines
        if any(
            check_signature(license_file, line, by=key) is SignatureStatus.VALID
            for key in publisher_keys
        )
    }


class _SeatIndex:
    """The seats that each signed line can give a feature, with any definition of its package.

    Several orders may define a package with the same name. The server pairs each line with the
    definition in its own file, but sends one text that no longer shows the files. Allowing any
    definition gives a dishonest server nothing, since it controls which one the text selects.

    Attributes:
        features: The features that have a signed line.
        tampered: The features to distrust.
    """

    def __init__(self, license_file: LicenseFile, signed_lines: Collection[int]) -> None:
        # For each feature, the seats of its lines as the text pairs them with packages.
        self._seats = defaultdict[str, dict[FeatureLine, float]](dict)
        self._enabling_lines = defaultdict[PackageKey, list[FeatureLine]](list)
        # For each component, its most seats per seat of a package, by any one definition.
        self._multipliers = defaultdict[str, Counter[PackageKey]](Counter)
        entitlements = list(iter_entitlements(license_file))
        unsigned = {entry.name for entry in entitlements if not _is_signed(entry, signed_lines)}
        for entry in entitlements:
            if _is_signed(entry, signed_lines):
                self._add_entitlement(entry)
        # If a package has an unsigned line, distrust its components too, as they share its seats.
        self.tampered = unsigned | {
            entry.name for entry in entitlements if entry.line.name in unsigned
        }
        known_features = {entry.name for entry in entitlements}
        for package in license_file.packages:
            if package.line in signed_lines and get_package_key(package) in self._enabling_lines:
                self._add_package(package, known_features, is_trusted=package.name not in unsigned)
        self.features = frozenset({*self._seats, *self._multipliers})

    def list_seats(self, feature: str) -> list[SignedSeats]:
        """Return the seats of each of a feature's lines."""
        return [
            SignedSeats(
                count=count,
                start=get_start_date(line),
                expiry=line.expiry,
                # FEATURE lines of the same name do not add up, whereas each INCREMENT line does.
                overlap_group=line.name if line.kind == "FEATURE" else line.line,
            )
            for line, count in self._count_most_seats(feature).items()
        ]

    def list_terms(self, feature: str) -> list[tuple[date | None, str]]:
        """Return the expiry date and vendor string of each of a feature's lines."""
        lines = self._count_most_seats(feature)
        return [(line.expiry, line.attribute("VENDOR_STRING") or "") for line in lines]

    def _add_entitlement(self, entry: FeatureEntitlement) -> None:
        # A package can list a component several times, with different versions.
        seats = self._seats[entry.name]
        seats[entry.line] = seats.get(entry.line, 0) + _count_seats(entry)
        if entry.package is None and entry.line.kind != "UPGRADE":
            for key in list_package_keys(entry.line):
                self._enabling_lines[key].append(entry.line)

    def _add_package(
        self, package: PackageLine, known_features: Collection[str], *, is_trusted: bool
    ) -> None:
        multipliers = Counter[str]()
        for component, multiplier in iter_components(package):
            # Another definition of a distrusted package must not spoil a feature's other lines.
            if is_trusted or component.name not in known_features:
                multipliers[component.name] += multiplier
        key = get_package_key(package)
        for name, multiplier in multipliers.items():
            self._multipliers[name][key] = max(self._multipliers[name][key], multiplier)
        if not is_trusted:
            self.tampered.update(multipliers)

    def _count_most_seats(self, feature: str) -> dict[FeatureLine, float]:
        """Map each line to the most seats that one definition gives. Definitions do not add up."""
        most_seats = dict(self._seats.get(feature, {}))
        for key, multiplier in self._multipliers.get(feature, Counter()).items():
            for line in self._enabling_lines[key]:
                count = _count_seats(make_entitlement(line)) * multiplier
                most_seats[line] = max(most_seats.get(line, 0), count)
        return most_seats


def _is_signed(entry: FeatureEntitlement, signed_lines: Collection[int]) -> bool:
    """Return whether a feature's line is signed, and its PACKAGE line too if it has one."""
    is_package_signed = entry.package is None or entry.package.line in signed_lines
    return entry.line.line in signed_lines and is_package_signed


def _count_seats(entry: FeatureEntitlement) -> float:
    return entry.count + entry.overdraft if entry.count else inf


class _LazyMapping(Mapping[str, _Value]):
    """Computes a feature's value on first use.

    Computing all would take quadratic time if each order of a package adds a component.
    """

    def __init__(self, features: frozenset[str], compute: Callable[[str], _Value]) -> None:
        self._features = features
        self._compute = cache(compute)

    def __getitem__(self, feature: str) -> _Value:
        if feature not in self._features:
            raise KeyError(feature)
        return self._compute(feature)

    def __iter__(self) -> Iterator[str]:
        return iter(self._features)

    def __len__(self) -> int:
        return len(self._features)
