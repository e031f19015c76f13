"""The license files of a fake triad: check their SERVER lines, and write test licenses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from fakeserver.model.config import DEFAULT_VENDOR
from palclient.errors import ConfigError
from palclient.licenses import enforcement
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import SigningKey, new_key
from palclient.licenses.options.reader import OptionsFile, check_options
from palclient.text.lexical import normalize_host
from palserver.licensing.checks.license_check import BAD_FILE, LicenseRejection

MISMATCH_LINES = ("License File SERVER line order mismatch.", "Using alphabetical order")
"""Written to the debug log when the files disagree on the order (T11)."""


def validate_triad_license(license_file: LicenseFile) -> LicenseRejection | None:
    """Object to a file with wrong SERVER lines, or not three of them (T10, T12)."""
    path, servers = license_file.path, license_file.servers
    for error in license_file.server_errors:
        return LicenseRejection(code=BAD_FILE, path=path, line=error.line, reason=error.message)
    if license_file.is_triad:
        return None
    reason = f"A triad needs three SERVER lines, and the file has {'one' if servers else 'none'}."
    return LicenseRejection(
        code=BAD_FILE, path=path, line=servers[0].line if servers else 1, reason=reason
    )


def resolve_server_order(files: Sequence[LicenseFile]) -> tuple[tuple[ServerLine, ...], bool]:
    """Return the SERVER lines in role order, and whether the nodes' files agree on it (T11).

    Files with the same hosts in different orders give the alphabetical order. The lines are those
    of the first file.

    >>> from palclient.licenses.file.model import LicenseFile
    >>> from palclient.licenses.file.server_lines import ServerLine
    >>> b, a = ServerLine(host="b", hostid="ANY"), ServerLine(host="A", hostid="ANY")
    >>> here, there = LicenseFile(servers=(b, a)), LicenseFile(servers=(a, b))
    >>> [line.host for line in serving_order([here, there])[0]]
    ['A', 'b']
    >>> serving_order([here, here]) == ((b, a), True)
    True
    """
    first = files[0].servers
    alike = [
        one for one in files if sorted_server_addresses(one) == sorted_server_addresses(files[0])
    ]
    if len({tuple(map(_place, one.servers)) for one in alike}) == 1:
        return first, True
    return tuple(sorted(first, key=_place)), False


def sorted_server_addresses(read: LicenseFile) -> list[tuple[str, int]]:
    """Return host and port of each SERVER line, in alphabetical order."""
    return sorted(map(_place, read.servers))


def _place(server: ServerLine) -> tuple[str, int]:
    """The sort key of a node; the port distinguishes nodes on one machine."""
    return normalize_host(server.host), server.port or 0


def generate_license(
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
    extra_lines: Iterable[str] = (),
) -> str:
    """Return a license file with these SERVER lines. Without a ``publisher`` it is unsigned."""
    lines = [*servers, f"VENDOR {DEFAULT_VENDOR}"]
    for name, seats in features.items():
        lines.append(f"FEATURE {name} {DEFAULT_VENDOR} {version} {expiry} {seats}")
    lines += extra_lines
    if publisher is not None:
        unsigned = read_license_file("\n".join([*lines, ""]).encode())
        for feature in unsigned.features:
            lines[feature.line - 1] += f" SIGN={publisher.sign_line(unsigned, feature)}"
    return "\n".join([*lines, ""])


def list_unenforced_settings(
    license_file: LicenseFile | None, options: OptionsFile | None
) -> list[str]:
    """What the files say and no server enforces, beyond their ``problems``: for the log."""
    found = []
    if license_file is not None:
        name = license_file.path or "license file"
        found += [f"{name}, {each}" for each in enforcement.check_license_enforced(license_file)]
    if options is not None:
        problems = enforcement.check_options_enforced(options, license_file)
        problems += check_options(options, license_file) if license_file else ()
        found += [f"{options.path or 'options file'}, {each}" for each in problems]
    return found
