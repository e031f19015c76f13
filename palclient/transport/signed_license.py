"""Read what a publisher has signed of a server's license."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from datetime import date

from palclient.core.signatures import SignedLicense
from palclient.errors import LicenseFileError
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import Entitlement, entitlements
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import Signature, check_signature


def read_signed_license(text: str, publisher_keys: Collection[bytes]) -> SignedLicense | None:
    """Read the lines that one of the publisher's keys has signed; None if there are none.

    A component needs two signatures: that of its PACKAGE line, and that of the enabling line.
    """
    try:
        read = read_license_file(text.encode())
    except (LicenseFileError, UnicodeEncodeError):
        return None
    lines: list[FeatureLine | PackageLine] = [*read.features, *read.packages]
    signed = {
        line.line
        for line in lines
        if any(check_signature(read, line, by=key) is Signature.FITS for key in publisher_keys)
    }
    tampered = set()
    seats: dict[str, list[tuple[int | None, date | None]]] = {}
    terms: dict[str, list[tuple[date | None, str]]] = {}
    licensed = list(_list_entitlements(read, signed))
    for each in licensed:
        line = each.line
        if line.line in signed and (each.package is None or each.package.line in signed):
            count = each.count + each.overdraft if each.count else None
            seats.setdefault(each.name, []).append((count, line.expiry))
            terms.setdefault(each.name, []).append((line.expiry, each.vendor_string))
        else:
            tampered.add(each.name)
    if not seats:
        return None
    # Seats that were added to a suite would let more of its components run at once.
    tampered |= {each.name for each in licensed if each.line.name in tampered}
    keys = frozenset(server.key for server in read.servers if server.key)
    return SignedLicense(server_keys=keys, seats=seats, tampered=frozenset(tampered), terms=terms)


def _list_entitlements(read: LicenseFile, signed: Collection[int]) -> Iterator[Entitlement]:
    """Yield the entitlements, and the components that only a later package of the same name has.

    On the server each line enables the package of its own file, but the text does not show files.
    """
    found = list(entitlements(read))
    yield from found
    known = {each.name for each in found}
    enabled = {each.package.line for each in found if each.package}
    signed_lines = [line for line in read.features if line.line in signed]
    # Without copies, of which a foreign server could send thousands.
    packages = {each.sign: each for each in reversed(read.packages) if each.line in signed}
    for package in packages.values():
        if package.line not in enabled:
            lines = tuple(line for line in signed_lines if line.name == package.name)
            alone = replace(read, features=lines, packages=(package,))
            yield from (each for each in entitlements(alone) if each.name not in known)
