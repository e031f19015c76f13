"""Validation and generation of license files for a fake triad."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from fakeserver.model.config import DEFAULT_VENDOR
from palclient.errors import ConfigError
from palclient.licenses import enforcement
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import SigningKey, new_key
from palclient.licenses.options.checks import check_options
from palclient.licenses.options.findings import list_diagnostics
from palclient.licenses.options.reader import OptionsFile
from palclient.text.lexical import normalize_host
from palserver.licensing.checks.license_check import BAD_FILE, LicenseRejection

MISMATCH_LINES = ("License File SERVER line order mismatch.", "Using alphabetical order")
"""Written to the debug log when the files disagree on the order (T11)."""


def validate_triad_license(license_file: LicenseFile) -> LicenseRejection | None:
    """Return an error unless the license defines a three-server cluster (a triad)."""
    path = license_file.path
    servers = license_file.servers
    for error in license_file.server_errors:
        return LicenseRejection(code=BAD_FILE, path=path, line=error.line, reason=error.message)
    if license_file.is_triad:
        return None
    reason = f"A triad needs three SERVER lines, but the file has {'one' if servers else 'none'}."
    return LicenseRejection(
        code=BAD_FILE, path=path, line=servers[0].line if servers else 1, reason=reason
    )


def resolve_server_order(files: Sequence[LicenseFile]) -> tuple[tuple[ServerLine, ...], bool]:
    """Return the SERVER lines in role order, and whether the nodes' files agree on that order.

    The lines come from the first file. If another file lists the same servers in a different
    order, fall back to alphabetical order, like FLEXnet, so that all nodes assign the same roles.

    >>> from palclient.licenses.file.model import LicenseFile
    >>> from palclient.licenses.file.server_lines import ServerLine
    >>> b, a = ServerLine(host="b", hostid="ANY"), ServerLine(host="A", hostid="ANY")
    >>> here, there = LicenseFile(servers=(b, a)), LicenseFile(servers=(a, b))
    >>> [line.host for line in resolve_server_order([here, there])[0]]
    ['A', 'b']
    >>> resolve_server_order([here, here]) == ((b, a), True)
    True
    """
    servers = files[0].servers
    addresses = sorted_server_addresses(files[0])
    matching_files = [file for file in files if sorted_server_addresses(file) == addresses]
    orderings = {tuple(map(_server_address, file.servers)) for file in matching_files}
    if len(orderings) == 1:
        return servers, True
    return tuple(sorted(servers, key=_server_address)), False


def sorted_server_addresses(license_file: LicenseFile) -> list[tuple[str, int]]:
    """Return the host and port of each SERVER line, in alphabetical order."""
    return sorted(map(_server_address, license_file.servers))


def _server_address(server: ServerLine) -> tuple[str, int]:
    """Return a server's sort key. The port distinguishes nodes on the same machine."""
    return normalize_host(server.host), server.port or 0


def generate_license(
    addresses: Sequence[tuple[str, int]], features: Mapping[str, int], *, primary_is_master: bool
) -> str:
    """Generate a test license for the servers at ``addresses``, valid up to version 99.

    If the ``signing`` extra is installed, the license is signed with a throwaway key.
    """
    servers = [f"SERVER {host} ANY {port}" for host, port in addresses]
    servers[0] += " PRIMARY_IS_MASTER" if primary_is_master else ""
    try:
        publisher = new_key()
    except ConfigError:
        publisher = None
    text = format_license(servers, features, publisher, "99.0", "permanent")
    if len(read_license_file(text.encode()).features) != len(features):
        raise ValueError(f"At least one feature name is invalid: {', '.join(features)}.")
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
    """Return the text of a license file, signing each feature if a ``publisher`` key is given."""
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
    """Return log warnings for license and options settings that are valid but have no effect."""
    warnings = []
    if license_file is not None:
        name = license_file.path or "license file"
        warnings += [
            f"{name}, {problem}" for problem in enforcement.check_license_enforced(license_file)
        ]
    if options is not None:
        problems = list_diagnostics(check_options(options, license_file))
        warnings += [f"{options.path or 'options file'}, {problem}" for problem in problems]
    return warnings
