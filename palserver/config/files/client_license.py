"""The license text that a server sends to clients that check signatures. No I/O.

Anybody may ask the server for this text, so it has only what a client needs for the check. It omits
comments, paths, and lower-case keywords, which administrators use for private notes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import date

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.lexer import LogicalLine, read_logical_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import iter_enabled_packages
from palclient.licenses.file.reader import KEYWORDS
from palclient.licenses.versions import version_key
from palclient.text.diagnostics import DiagnosticLog, Token

_is_plain = re.compile(r"[!-\[\]-~]*").fullmatch  # ASCII without blanks and backslashes


def format_client_license(served: LicenseFile, today: date) -> str:
    """Return the license text that a server sends to clients that check signatures.

    It has the SERVER lines, the vendors' names, and the package and feature lines of ``served``.
    """
    records = {
        record.tokens[0].line: record
        for record in read_logical_lines(served.text, KEYWORDS, DiagnosticLog())
    }
    licenses: list[FeatureLine | PackageLine] = [*_order_packages(served, today)]
    licenses += [line for line in served.features if not line.superseded_by]
    lines = [_write_tokens(records[server.line].tokens) for server in served.servers]
    lines += [f"VENDOR {vendor.name}" for vendor in served.vendors]
    lines += [_write_tokens(_without_notes(records[line.line], line)) for line in licenses]
    return "\n".join([*lines, ""])


def _without_notes(record: LogicalLine, line: FeatureLine | PackageLine) -> list[Token]:
    notes = {key for key, _ in line.attributes if key.islower() and key != "sign"}
    return [token for token in record.tokens if token.key not in notes]


def _order_packages(served: LicenseFile, today: date) -> list[PackageLine]:
    """Return the PACKAGE lines to send to clients, with the most useful lines first.

    A PACKAGE line is sent only if a feature line licenses its package. The order matters because a
    client up to release 0.3.0 reads only the first PACKAGE line of each name and version.
    """
    enabled = [(line, package) for line, package, _ in iter_enabled_packages(served)]
    valid = {package.line for line, package in enabled if not line.is_expired(today)}
    first_in_files = {_identify(package): package for package in reversed(served.packages)}

    # An old client refuses a component that the first line lacks. An old server sent it the line
    # that comes first in the license files, so the client may rely on that line's components. Hence
    # the order: lines whose license has not ended, then lines with more of those components, then
    # lines with more components in all.
    def rank(package: PackageLine) -> tuple[bool, int, int, int]:
        own = _factors(package)
        earlier = _factors(first_in_files[_identify(package)])
        kept = sum(own.get(name, 0) >= factor for name, factor in earlier.items())
        return package.line not in valid, -kept, -len(own), package.line

    return sorted({package.line: package for _, package in enabled}.values(), key=rank)


def _identify(package: PackageLine) -> object:
    return package.vendor, package.name, version_key(package.version or "")


def _factors(package: PackageLine) -> dict[str, int]:
    return {part.name: 1 if part.count is None else part.count for part in package.components}


def _write_tokens(tokens: Iterable[Token]) -> str:
    return " ".join(map(_write_token, tokens))


def _write_token(token: Token) -> str:
    """Return a token as license text, with quotes around its value where it needs them."""
    if token.is_quoted:
        return f'"{token.text}"'
    if _is_plain(token.text):
        return token.text
    plain_length = len(token.key) + 1
    return f'{token.text[:plain_length]}"{token.text[plain_length:]}"'
