"""Find the lines of an INI file that were meant to select servers, but have no effect."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from palclient.errors import ServerNameError
from palclient.formats.ini import IniDocument, IniEntry, IniWarning
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.text.lexical import LINE_END

MAX_WARNINGS = 20
_PORT_KEYS = ("PORT", "SERVERPORT")


def has_empty_servername(document: IniDocument) -> bool:
    """Return whether SERVERNAME was left blank, as by an installer with an optional field.

    A file that names a server on another line has a mistake, and does not count as blank.
    """
    entry = document.find()
    if entry is None or any(other.value.strip() for other in document.entries()):
        return False
    next_line = LINE_END.split(f"{document.text}\n")[entry.line]
    has_wrapped_value = re.match(r"\s*[0-9]*@", next_line) is not None
    return not has_wrapped_value


def find_ignored_servernames(document: IniDocument) -> tuple[IniWarning, ...]:
    """Warn about SERVERNAME lines that are outside any section or overridden by another value."""
    entries = document.entries()
    effective = document.find()
    effective_value = None if effective is None else _normalize(effective.value)
    ignored = [
        entry
        for entry in entries
        if entry.shadowed_by and (not entry.section or _normalize(entry.value) != effective_value)
    ]
    warnings = []
    for entry in ignored[:MAX_WARNINGS]:
        message = f"This {entry.key} is ignored: {entry.shadowed_by}."
        if not entry.section:
            message += " Move it into a section, such as [License]."
        if entry is ignored[-1] and (triad := _combine_into_triad(entries)):
            message += f" For a triad, use a single line: SERVERNAME={triad}"
        warnings.append(IniWarning(line=entry.line, column=entry.column, message=message))
    return tuple(warnings)


def find_ignored_ports(document: IniDocument, servername: ServerName) -> Iterator[IniWarning]:
    """Warn if a server has no port and the user tried to set one with PORT or SERVERPORT."""
    portless = [endpoint for endpoint in servername.endpoints if endpoint.port is None]
    if not portless or "PORT" not in document.text.upper():
        return
    servername_entry = document.find()
    if servername_entry is None:
        return
    for key in _PORT_KEYS:
        entry = document.find(key, section=servername_entry.section)
        if entry is not None and entry.value:
            port = entry.value if entry.value.isdecimal() and len(entry.value) <= 5 else "PORT"
            message = (
                f"This {entry.key} is ignored, so ports 27000 to 27009 are tried. If it is the"
                f" license server's port, put it in SERVERNAME, as in {port}{portless[0]}."
            )
            yield IniWarning(line=entry.line, column=entry.column, message=message)


def _combine_into_triad(entries: Sequence[IniEntry]) -> ServerName | None:
    """Return the triad that the lines describe, if they name three different servers."""
    values = {_normalize(entry.value): entry.value for entry in entries if entry.value}
    if len(values) != 3:
        return None
    try:
        return parse_servername(",".join(values.values()))
    except ServerNameError:
        return None


def _normalize(value: str) -> str:
    return "".join(value.split()).lower()
