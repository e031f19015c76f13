"""Read INI lines that plainly mean TLS or CAFILE, such as ``UseTLS=yes`` or ``CAFILE: ca.pem``.

Ignoring one would send the access key without encryption. Only SERVERNAME's section is read,
because similar keys elsewhere belong to the application.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from palclient.connection_settings import CA_FILE, FALSE_VALUES, TLS
from palclient.formats.ini import IniDocument
from palclient.formats.ini_key_matching import (
    CERTIFICATE_SUFFIXES,
    ENABLING_VALUES,
    match_known_alias,
    normalize_key_name,
)
from palclient.text.lexical import LINE_END, QUOTES

_ON_VALUES = ENABLING_VALUES | {"y", "enable", "verify-ca", "verify-full"}
_OFF_VALUES = FALSE_VALUES | {"n", "none", "disable", "disabled"}
# A line that starts with other punctuation may have been commented out. U+FF1D and U+FF1A are the
# full-width "=" and ":".
_START = r"(?i)[\s\ufeff\u200b]*+(?:\$env:|\")?(?![_\W])"
_WITH_SEPARATOR = _START + r"([^=:\uff1d\uff1a]++)[=:\uff1d\uff1a]++(.*)"
_WITHOUT_SEPARATOR = _START + r"((?:setx\s+)?\S++)\s(.*)"
# Other text cannot be an alias. Skipping it makes a large file several times faster to load.
_CANDIDATE = re.compile(r"(?ai)tls|tsl|ssl|ca|[^\x00-\x7f]")


class AliasLine(NamedTuple):
    """A line that stands for ``key``. A value for TLS is "yes" or "no"."""

    line: int
    name: str
    key: str
    value: str


class TlsAliases(NamedTuple):
    """The lines of a file that turn TLS on and that name a CA file, which may be the same."""

    switch: AliasLine | None
    ca_file: AliasLine | None


def find_tls_aliases(document: IniDocument) -> TlsAliases:
    """Return the aliases that take effect, because the file does not set their keys."""
    aliases = list(iter_alias_lines(document))
    ca_file = None
    if document.find(CA_FILE.key) is None:
        ca_file = next((alias for alias in aliases if alias.key == CA_FILE.key), None)
    if (entry := document.find(TLS.key)) and entry.value:
        return TlsAliases(None, ca_file)
    switches = [alias for alias in aliases if alias.key == TLS.key]
    if not switches:
        return TlsAliases(ca_file, ca_file)
    return TlsAliases(next((alias for alias in switches if alias.value == "yes"), None), ca_file)


def iter_alias_lines(document: IniDocument) -> Iterator[AliasLine]:
    """Yield the lines in SERVERNAME's section that are aliases, and have a usable value."""
    if not _CANDIDATE.search(document.text):
        return
    lines = LINE_END.split(document.text)
    parsed_lines = {entry.line for key in (TLS.key, CA_FILE.key) for entry in document.entries(key)}
    for number in document.find_servername_section():
        if number not in parsed_lines and _CANDIDATE.search(lines[number - 1]):
            text = document.readable(lines[number - 1])
            if alias := _parse_alias(number, text):
                yield alias


def _parse_alias(number: int, text: str) -> AliasLine | None:
    for pattern in (_WITH_SEPARATOR, _WITHOUT_SEPARATOR):
        if (match := re.match(pattern, text)) is None:
            continue
        name = match[1].strip()
        key = match_known_alias(normalize_key_name(name))
        value = re.split(r"\s[;#]", match[2])[0].strip().strip("".join(QUOTES))
        word = value.lower()
        if key == TLS.key and word in _ON_VALUES | _OFF_VALUES:
            return AliasLine(number, name, key, "yes" if word in _ON_VALUES else "no")
        if key == CA_FILE.key and value and word not in _ON_VALUES | _OFF_VALUES:
            is_prose = pattern is _WITHOUT_SEPARATOR and not word.endswith(CERTIFICATE_SUFFIXES)
            return None if is_prose else AliasLine(number, name, key, value)
    return None
