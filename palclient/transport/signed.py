"""Add a nonce to each request, and verify the response against the publisher's signed license."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Collection, Iterator
from datetime import date

from palclient.core.flow import Exchange, HttpResponse, PendingRequest, RequestFailure
from palclient.core.signatures import ResponseVerifier, SignedLicense
from palclient.errors import LicenseFileError
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import FeatureEntitlement, iter_entitlements
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SignatureStatus, check_signature, verify
from palclient.platforms.locks import Waker
from palclient.transport import Transport
from palclient.values import replace


def new_verifier(publisher_keys: Collection[bytes]) -> ResponseVerifier:
    """Return a verifier that trusts these keys and uses this computer's clock."""
    return ResponseVerifier(
        read_license=lambda text: read_signed_license(text, publisher_keys),
        verify=verify,
        today=date.today,
    )


def read_signed_license(text: str, publisher_keys: Collection[bytes]) -> SignedLicense | None:
    """Parse a license file, and return what the publisher's signatures cover, or None if nothing.

    A feature that is part of a package counts only if both the PACKAGE line and the FEATURE line
    that enables the package are signed.
    """
    try:
        license_file = read_license_file(text.encode())
    except (LicenseFileError, UnicodeEncodeError):
        return None
    signed_lines = _find_signed_lines(license_file, publisher_keys)
    tampered = set()
    seats: dict[str, list[tuple[int | None, date | None]]] = {}
    terms: dict[str, list[tuple[date | None, str]]] = {}
    features = list(_iter_all_entitlements(license_file, signed_lines))
    for feature in features:
        if _is_signed(feature, signed_lines):
            # None means an unlimited number of seats.
            count = feature.count + feature.overdraft if feature.count else None
            expiry = feature.line.expiry
            seats.setdefault(feature.name, []).append((count, expiry))
            terms.setdefault(feature.name, []).append((expiry, feature.vendor_string))
        else:
            tampered.add(feature.name)
    if not seats:
        return None
    # If a package has an unsigned line, distrust its components too, as they share its seats.
    tampered |= {feature.name for feature in features if feature.line.name in tampered}
    keys = frozenset(server.key for server in license_file.servers if server.key)
    return SignedLicense(server_keys=keys, seats=seats, tampered=frozenset(tampered), terms=terms)


def _is_signed(feature: FeatureEntitlement, signed_lines: Collection[int]) -> bool:
    """Return whether a feature's line is signed, and its PACKAGE line too if it has one."""
    is_package_signed = feature.package is None or feature.package.line in signed_lines
    return feature.line.line in signed_lines and is_package_signed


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


def _iter_all_entitlements(
    license_file: LicenseFile, signed_lines: Collection[int]
) -> Iterator[FeatureEntitlement]:
    """Yield every licensed feature, even if several packages have the same name.

    A server sends its license files joined into one text. Two of them may define a package with the
    same name. Normal parsing uses only one definition, so the others are expanded separately.
    """
    entitlements = list(iter_entitlements(license_file))
    yield from entitlements
    known_features = {entitlement.name for entitlement in entitlements}
    expanded_line_numbers = {entry.package.line for entry in entitlements if entry.package}
    signed_features = [feature for feature in license_file.features if feature.line in signed_lines]
    for package in _list_signed_packages(license_file, signed_lines):
        if package.line not in expanded_line_numbers:
            for entitlement in _expand_package(license_file, package, signed_features):
                if entitlement.name not in known_features:
                    yield entitlement


def _list_signed_packages(
    license_file: LicenseFile, signed_lines: Collection[int]
) -> list[PackageLine]:
    """Return the signed PACKAGE lines, deduplicated since a malicious server could repeat them."""
    # Iterate backwards, so that the first copy of a line overwrites the later ones.
    packages_by_signature = {
        package.sign: package
        for package in reversed(license_file.packages)
        if package.line in signed_lines
    }
    return list(packages_by_signature.values())


def _expand_package(
    license_file: LicenseFile, package: PackageLine, features: list[FeatureLine]
) -> Iterator[FeatureEntitlement]:
    """Return the features that ``package`` would provide if it were the only one in the file."""
    enabling_lines = tuple(line for line in features if line.name == package.name)
    isolated = dataclasses.replace(license_file, features=enabling_lines, packages=(package,))
    return iter_entitlements(isolated)


class SignatureVerifyingTransport:
    """Wraps another transport, and verifies the signatures of its responses."""

    def __init__(self, transport: Transport, verifier: ResponseVerifier) -> None:
        self.sender = transport
        self.verifier = verifier
        self.drop_connections = transport.drop_connections
        self.after_fork = transport.after_fork
        self.close = transport.close
        # Only an application's asynchronous transport has ``aclose``.
        self.aclose = getattr(transport, "aclose", None)

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""
        return self.sender.last_sent

    def exchange(self, call: PendingRequest, wakeup: Waker) -> VerifiedExchange:
        """Create an exchange whose request carries a fresh nonce."""
        nonce = os.urandom(16).hex()
        headers = (*call.request.headers, *self.verifier.headers(nonce))
        with_nonce = replace(call, request=replace(call.request, headers=headers))
        return VerifiedExchange(self.sender.exchange(with_nonce, wakeup), self.verifier, nonce)


class VerifiedExchange:
    """An exchange that accepts only a correctly signed response."""

    def __init__(self, exchange: Exchange, verifier: ResponseVerifier, nonce: str) -> None:
        self._exchange = exchange
        self._verifier = verifier
        self._nonce = nonce
        self.pending = exchange.pending
        self.cancel = exchange.cancel

    @property
    def next_deadline(self) -> float:
        """See ``Exchange``."""
        return self._exchange.next_deadline

    def advance(self, now: float) -> HttpResponse | RequestFailure | None:
        """Return the result once it is ready. An unverifiable response becomes a failure."""
        result = self._exchange.advance(now)
        if not isinstance(result, HttpResponse):
            return result
        verified = self._verifier.verify(result, self._nonce, self.pending.request)
        # Keep the connection if the server is genuine and only lacks the requested feature.
        if isinstance(verified, RequestFailure) and not verified.is_feature_missing:
            result.discard_connection()
        return verified
