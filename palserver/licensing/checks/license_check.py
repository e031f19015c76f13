"""Refuse a license file that is for another machine, or was altered (T12).

This module has its own code to verify signatures. If it used the code of
``palclient.licenses.file.signing``, a mistake there could affect signing and verifying alike, and
go unnoticed.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.signing import (
    build_signed_payload,
    parse_sign_value,
)

# FLEXnet's error numbers.
BAD_FILE = -2
BAD_SIGNATURE = -8
WRONG_HOST = -9


@dataclass(frozen=True, slots=True, kw_only=True)
class LicenseRejection:
    """The reason why a server refuses to start with a license file.

    Attributes:
        code: FLEXnet's error number.
        line: The number of the faulty line in the file, from 1.
        reason: A sentence that says what is wrong.
    """

    code: int
    path: str | None
    line: int
    reason: str

    def __str__(self) -> str:
        return f"{self.path or 'license file'}, line {self.line}: {self.reason} ({self.code})"


def check_license_file(
    license_file: LicenseFile, local_hostids: Collection[str]
) -> LicenseRejection | None:
    """Return why a machine with ``own_hostids`` may not serve a license file, or None (T12).

    There are three reasons:

    - A SERVER line has an error. Errors on other lines are tolerated; those lines license nothing.
    - No SERVER line names this machine.
    - A FEATURE or PACKAGE line has a wrong signature, or none. This is checked only if some line
      has a signature in palclient's own form, and ``palclient[signing]`` is installed.
    """
    if license_file.server_errors:
        return _check_server_lines(license_file)
    if not any(is_hostid_of(server.hostid, local_hostids) for server in license_file.servers):
        own = " or ".join(sorted(local_hostids)) or "which has none"
        reason = f"No SERVER line has the host ID of this machine, {own}."
        return _reject_server_lines(license_file, WRONG_HOST, reason)
    for line in find_tampered_lines(license_file):
        reason = (
            f"The signature of {line.name} does not fit: the line, or a host ID of a SERVER line,"
            " was changed after it was signed."
        )
        return LicenseRejection(
            code=BAD_SIGNATURE, path=license_file.path, line=line.line, reason=reason
        )
    return None


def _check_server_lines(license_file: LicenseFile) -> LicenseRejection | None:
    """Return an objection for the first error on a SERVER line; None if there is no such error."""
    for error in license_file.server_errors:
        path = license_file.path
        line = error.line
        return LicenseRejection(code=BAD_FILE, path=path, line=line, reason=error.message)
    return None


def _reject_server_lines(license_file: LicenseFile, code: int, reason: str) -> LicenseRejection:
    line = license_file.servers[0].line if license_file.servers else 1
    return LicenseRejection(code=code, path=license_file.path, line=line, reason=reason)


def find_tampered_lines(license_file: LicenseFile) -> list[FeatureLine | PackageLine]:
    """Return the FEATURE and PACKAGE lines whose signature is wrong or missing.

    The list is empty if no line has a signature of palclient's form, or if the optional dependency
    ``palclient[signing]`` is not installed.
    """
    lines: list[FeatureLine | PackageLine] = [*license_file.features, *license_file.packages]
    if not any(parse_sign_value(line.sign or "") for line in lines):
        return []
    try:
        return [
            each
            for each in lines
            if not _is_valid_signature(each.sign or "", build_signed_payload(license_file, each))
        ]
    except ModuleNotFoundError:
        return []


def _is_valid_signature(sign: str, text: bytes) -> bool:
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    parts = parse_sign_value(sign)
    if parts is None:
        return False
    try:
        Ed25519PublicKey.from_public_bytes(parts[0]).verify(parts[1], text)
    # ValueError: these bytes are not a public key.
    except (InvalidSignature, ValueError):
        return False
    return True
