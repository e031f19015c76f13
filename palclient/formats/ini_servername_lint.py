"""Find the lines of an INI file that were meant to select servers, but have no effect."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from palclient.errors import ServerNameError
from palclient.formats.ini import IniDocument, IniEntry, IniWarning, find_misencoded_key
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.text.lexical import LINE_END

MAX_WARNINGS = 20
_PORT_KEYS = ("PORT", "SERVERPORT")
# A line with nothing but servers, perhaps under a numbered key. An e-mail address does not match.
_SERVER_LINE = (
    r"(?ai)(?:SERVERNAME_?[0-9]\s*=(?=.*@))?[\s,\"']*+"
    r"((?:[0-9]*@[][\w.:-]++[\s,]*+){1,3}|[\w.-]++)[\s,\\\"']*+(?:[;#].*)?"
)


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
    """Warn about SERVERNAME lines that are misplaced, overridden, continued or misencoded."""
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
        if entry is ignored[-1] and (triad := _combine_into_triad(line.value for line in entries)):
            message += f" For a triad, use a single line: SERVERNAME={triad}"
        warnings.append(IniWarning(line=entry.line, column=entry.column, message=message))
    if effective is not None:
        warnings += find_continued_servername(document, effective)
    return (*warnings, *find_misencoded_key(document))


def find_continued_servername(document: IniDocument, entry: IniEntry) -> Iterator[IniWarning]:
    """Yield one warning if more servers follow on the lines below a SERVERNAME ``entry``."""
    listed = _split_servers(entry.value)
    if len(listed) >= 3:
        return
    known = set(map(_normalize, listed))
    below = _iter_servers_below(document, entry)
    lines = {server: line for line, server in below if _normalize(server) not in known}
    if not lines:
        return
    triad = _combine_into_triad([*listed, *lines])
    # A bare word may be another application's key, unless it completes a triad of bare hosts.
    is_bare_triad = triad is not None and "@" not in entry.value
    if is_bare_triad or all("@" in server for server in lines):
        example = triad or "27000@lic1,27000@lic2,27000@lic3"
        message = (
            f"This server is ignored: {entry.key} ends with line {entry.line}."
            f" For a triad, use a single line: SERVERNAME={example}"
        )
        yield IniWarning(line=min(lines.values()), column=1, message=message)


def _iter_servers_below(document: IniDocument, entry: IniEntry) -> Iterator[tuple[int, str]]:
    """Yield ``(line number, server)`` up to the next setting or section."""
    lines = LINE_END.split(document.text)[entry.line :]
    for number, line in enumerate(map(str.strip, lines), start=entry.line + 1):
        if not line or line.startswith((";", "#")):
            continue
        match = re.fullmatch(_SERVER_LINE, line)
        if match is None:
            return
        yield from ((number, server) for server in _split_servers(match[1]))


def _split_servers(text: str) -> list[str]:
    return re.findall(r"[^\s,;\\]+", text)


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


def _combine_into_triad(servers: Iterable[str]) -> ServerName | None:
    """Return the triad that the lines describe, if they name three different servers."""
    values = {_normalize(server): server for server in servers if server}
    if len(values) != 3:
        return None
    try:
        return parse_servername(",".join(values.values()))
    except ServerNameError:
        return None


def _normalize(value: str) -> str:
    return "".join(value.split()).lower()
