"""Write a diagnosis to a ZIP file for a support request.

To keep secrets out, the bundle contains only diagnostic results: no local files, and no environment
variables except those that list license servers. Optionally, user, host, directory and file names
are replaced with consistent placeholders.
"""

from __future__ import annotations

import getpass
import json
import os
import platform
import re
import zipfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from palclient import __version__
from palclient.diagnosis.data import DiagnosticData
from palclient.errors import ConfigError
from palclient.messages.secrecy import hide_secrets, map_strings
from palclient.platforms.directories import is_frozen

# Signatures and keys, in case a message quotes a license line.
_sub_license_secrets = re.compile(
    r'\b(SIGN\d?|AUTH|KEY|CK)=("[^"]*"|\{[^}]*\}|\S+)', re.IGNORECASE
).sub
_sub_url_passwords = re.compile(r"(://[^\s:/]*:)\S*@").sub
# An absolute path, up to the first space in its last component.
_PATH = r"(?<![\w.>])(?:[A-Za-z]:\\|\\\\|/)(?:[^:\n\"'<>|*?,]*[\\/])?[^\s:\"'<>|*?,]*"
_IPV4 = r"\b(?:\d{1,3}\.){3}\d{1,3}\b"
_IPV6 = r"(?<![\w:])(?:[0-9a-f:]*::[0-9a-f:.]*|(?:[0-9a-f]{1,4}:){7}[0-9a-f]{1,4})"
_find_hosts = re.compile(r"@\[?([\w.:-]*\w)").findall
_find_url_hosts = re.compile(r"://(?:\S*@)?([\w.-]*\w)").findall
# These names identify nobody.
_GENERIC_NAMES = frozenset({"", "localhost", "root", "user"})


def write_bundle(
    path: str | os.PathLike[str],
    data: DiagnosticData,
    *,
    text: str,
    results: dict[str, object],
    redact: bool,
) -> None:
    """Write a support bundle as a ZIP file, with all secrets removed.

    Args:
        path: The file to write.
        data: The data that the checks evaluated.
        text: The human-readable report.
        results: The machine-readable report.
        redact: Whether to replace user, host and file names with placeholders.

    Raises:
        ConfigError: The file cannot be written.
    """
    contents: dict[str, Any] = {
        "diagnosis.txt": text,
        "diagnosis.json": results,
        "servers.json": _describe_servers(data, redact=redact),
        "system.json": _describe_system(),
    }
    contents = map_strings(contents, _remove_secrets)
    if redact:
        contents = map_strings(contents, _make_redactor(data, json.dumps(contents)))
    try:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in contents.items():
                is_json = name.endswith(".json")
                archive.writestr(name, json.dumps(content, indent=2) if is_json else content)
    except OSError as error:
        raise ConfigError(
            f"{os.fspath(path)}: cannot be written: {error.strerror}.",
            advice="Choose a path in a directory that you can write to.",
        ) from error


def _remove_secrets(text: str) -> str:
    """Mask keys, license signatures and URL passwords."""
    text = hide_secrets(text)
    text = _sub_license_secrets(r"\1=(removed)", text)
    return _sub_url_passwords(r"\1(removed)@", text)


def _describe_servers(data: DiagnosticData, *, redact: bool) -> dict[str, object]:
    """Return server status and seat counts for the bundle, omitting the users who hold seats."""
    triad = data.triad
    return {
        "at": data.at.isoformat(),
        "searched": [str(step) for step in data.config.trail] if data.config else [],
        "nodes": [
            {
                "endpoint": str(node.endpoint),
                "state": node.state,
                "detail": node.outcome if redact else node.detail,
                "role": node.role and node.role.value,
                "term": node.term,
                "names": node.triad,
                "software": node.software,
                "took_s": node.took_s,
                "server_time": node.server_time,
            }
            for node in (triad.nodes if triad is not None else ())
        ],
        "features": [
            {
                "feature": pool.feature,
                "version": pool.version,
                "expires": pool.expires,
                "total": pool.total,
                "in_use": pool.in_use,
                "reserved": pool.reserved,
                "queued": pool.queued,
            }
            for pool in data.usage
        ],
    }


def _describe_system() -> dict[str, object]:
    return {
        "palclient": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "is_frozen": is_frozen(),
    }


def _make_redactor(data: DiagnosticData, bundle_text: str) -> Callable[[str], str]:
    """Return a function that replaces user names, hosts, paths and IP addresses in a string.

    Each name always gets the same numbered placeholder, such as ``computer-2``.
    """
    placeholders: dict[str, str] = {}

    def assign_placeholder(kind: str, name: str) -> str:
        number = sum(existing.startswith(kind) for existing in set(placeholders.values())) + 1
        return placeholders.setdefault(name.lower(), f"{kind}-{number}")

    for kind, name in _list_sensitive_names(data, bundle_text):
        if name.lower() not in _GENERIC_NAMES:
            assign_placeholder(kind, name)
    # Try longer names first. Without any names, "(?!)" matches nothing.
    names = "|".join(re.escape(name) for name in sorted(placeholders, key=len, reverse=True))
    pattern = re.compile(
        rf"(?P<name>(?<![\w-])(?:{names or '(?!)'})(?![\w-]))|(?P<path>{_PATH})"
        rf"|(?P<address>{_IPV4}|{_IPV6})",
        re.IGNORECASE,
    )

    def replace_match(match: re.Match[str]) -> str:
        kind = match.lastgroup or "name"
        return placeholders.get(match[0].lower()) or assign_placeholder(kind, match[0])

    return lambda text: pattern.sub(replace_match, text)


def _list_sensitive_names(data: DiagnosticData, text: str) -> Iterator[tuple[str, str]]:
    """Yield ``(kind, name)`` for each user, host and path that should be redacted."""
    yield "computer", platform.node()
    # The current user may not have a login name.
    with suppress(OSError, KeyError, ImportError):
        yield "person", getpass.getuser()
    for host in data.addresses:
        yield "computer", host
    for host in _find_hosts(text):
        yield "computer", host
    if data.config is not None:
        yield "path", data.config.path or ""
    for host in _find_url_hosts(text):
        yield "computer", host
