"""Check a license file as a node does at its start (T11, T12), and write one for tests.

Signatures are verified here a second time, independently of the code that signs, so that the two
cannot share a mistake.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from palclient.errors import ConfigError
from palclient.formats.lexical import comparable_host
from palclient.formats.license.feature_lines import FeatureLine, PackageLine
from palclient.formats.license.hostid import is_hostid_of
from palclient.formats.license.model import LicenseFile
from palclient.formats.license.reader import read_license_file
from palclient.formats.license.server_lines import ServerLine
from palclient.formats.license.signing import (
    SigningKey,
    new_key,
    read_sign,
    signed_text,
)
from palserver.model.node_config import DEFAULT_VENDOR

BAD_FILE, BAD_SIGNATURE, WRONG_HOST = -2, -8, -9
"""FLEXnet's error numbers."""

MISMATCH_LINES = ("License File SERVER line order mismatch.", "Using alphabetical order")
"""Written to the debug log when the files disagree on the order (T11)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Objection:
    """Why a node does not start.

    Attributes:
        code: FLEXnet's error number.
        line: Line in the file, from 1.
        reason: A sentence.
    """

    code: int
    path: str | None
    line: int
    reason: str

    def __str__(self) -> str:
        return f"{self.path or 'license file'}, line {self.line}: {self.reason} ({self.code})"


def triad_objection(license_file: LicenseFile) -> Objection | None:
    """Object to a file with wrong SERVER lines, or not three of them (T10, T12)."""
    if license_file.server_errors or license_file.is_triad:
        return _server_error(license_file)
    found = "one" if license_file.servers else "none"
    reason = f"A triad needs three SERVER lines, and the file has {found}."
    return _object_to_servers(license_file, BAD_FILE, reason)


def objection(license_file: LicenseFile, own_hostids: Collection[str]) -> Objection | None:
    """Object to a file that is not for a machine with ``own_hostids``, or was altered (T12).

    Errors on other lines are tolerated: such a line licenses nothing. Signatures are verified
    when they have the form of ``palclient license new`` and the extra ``signing`` is installed. If
    one line has such a signature, each FEATURE and PACKAGE line needs one.
    """
    if license_file.server_errors:
        return _server_error(license_file)
    if not any(is_hostid_of(server.hostid, own_hostids) for server in license_file.servers):
        own = " or ".join(sorted(own_hostids)) or "which has none"
        reason = f"No SERVER line has the host ID of this machine, {own}."
        return _object_to_servers(license_file, WRONG_HOST, reason)
    for line in altered_lines(license_file):
        reason = (
            f"The signature of {line.name} does not fit: the line, or a host ID of a SERVER line,"
            " was changed after it was signed."
        )
        return Objection(code=BAD_SIGNATURE, path=license_file.path, line=line.line, reason=reason)
    return None


def _server_error(license_file: LicenseFile) -> Objection | None:
    """The first error on a SERVER line."""
    for error in license_file.server_errors:
        path, line = license_file.path, error.line
        return Objection(code=BAD_FILE, path=path, line=line, reason=error.message)
    return None


def _object_to_servers(license_file: LicenseFile, code: int, reason: str) -> Objection:
    line = license_file.servers[0].line if license_file.servers else 1
    return Objection(code=code, path=license_file.path, line=line, reason=reason)


def altered_lines(license_file: LicenseFile) -> list[FeatureLine | PackageLine]:
    """The lines with a wrong signature, in order; none without the extra ``signing``."""
    lines: list[FeatureLine | PackageLine] = [*license_file.features, *license_file.packages]
    if not any(read_sign(line.sign or "") for line in lines):
        return []
    try:
        return [
            each
            for each in lines
            if not _is_valid_signature(each.sign or "", signed_text(license_file, each))
        ]
    except ModuleNotFoundError:
        return []


def _is_valid_signature(sign: str, text: bytes) -> bool:
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    parts = read_sign(sign)
    if parts is None:
        return False
    try:
        Ed25519PublicKey.from_public_bytes(parts[0]).verify(parts[1], text)
    # ValueError: these bytes are not a public key.
    except (InvalidSignature, ValueError):
        return False
    return True


def serving_order(files: Sequence[LicenseFile]) -> tuple[tuple[ServerLine, ...], bool]:
    """Return the SERVER lines in role order, and whether the nodes' files agree on it (T11).

    Files with the same hosts in different orders give the alphabetical order. The lines are those
    of the first file.

    >>> from palclient.formats.license.model import LicenseFile
    >>> from palclient.formats.license.server_lines import ServerLine
    >>> b, a = ServerLine(host="b", hostid="ANY"), ServerLine(host="A", hostid="ANY")
    >>> here, there = LicenseFile(servers=(b, a)), LicenseFile(servers=(a, b))
    >>> [line.host for line in serving_order([here, there])[0]]
    ['A', 'b']
    >>> serving_order([here, here]) == ((b, a), True)
    True
    """
    first = files[0].servers
    alike = [one for one in files if places(one) == places(files[0])]
    if len({tuple(map(_place, one.servers)) for one in alike}) == 1:
        return first, True
    return tuple(sorted(first, key=_place)), False


def places(read: LicenseFile) -> list[tuple[str, int]]:
    """Return host and port of each SERVER line, in alphabetical order."""
    return sorted(map(_place, read.servers))


def _place(server: ServerLine) -> tuple[str, int]:
    """The sort key of a node; the port distinguishes nodes on one machine."""
    return comparable_host(server.host), server.port or 0


# --- writing --------------------------------------------------------------------------------------


def written_license(
    addresses: Sequence[tuple[str, int]], features: Mapping[str, int], *, primary_is_master: bool
) -> str:
    """Return a license file for a triad at these addresses, for all versions up to 99.

    With the extra ``signing`` it is signed with a new key, which is then discarded.
    """
    servers = [f"SERVER {host} ANY {port}" for host, port in addresses]
    servers[0] += " PRIMARY_IS_MASTER" if primary_is_master else ""
    try:
        publisher = new_key()
    except ConfigError:
        publisher = None
    text = format_license(servers, features, publisher, "99.0", "permanent")
    if len(read_license_file(text.encode()).features) != len(features):
        raise ValueError(f"A license file cannot have these feature names: {', '.join(features)}.")
    return text


def format_license(
    servers: Sequence[str],
    features: Mapping[str, int],
    publisher: SigningKey | None,
    version: str,
    expiry: str,
    *,
    more: Iterable[str] = (),
) -> str:
    """Return a license file with these SERVER lines. Without a ``publisher`` it is unsigned."""
    lines = [*servers, f"VENDOR {DEFAULT_VENDOR}"]
    for name, seats in features.items():
        lines.append(f"FEATURE {name} {DEFAULT_VENDOR} {version} {expiry} {seats}")
    lines += more
    if publisher is not None:
        unsigned = read_license_file("\n".join([*lines, ""]).encode())
        for feature in unsigned.features:
            lines[feature.line - 1] += f" SIGN={publisher.sign_for(unsigned, feature)}"
    return "\n".join([*lines, ""])
