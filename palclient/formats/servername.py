"""The grammar of a SERVERNAME value (rules N1, N2 and N5 in ``docs/reference/servername.md``).

The grammar alone decides what is valid. `servername_hints` is imported only to explain a rejected
value, so a missing hint can make an error less helpful but never lets a wrong value through.
"""

from __future__ import annotations

import re

from palclient.errors import ServerNameError
from palclient.messages.secrecy import register_safe_host
from palclient.models import Endpoint, ServerName
from palclient.text.lexical import (
    IPV4,
    MAX_PORT,
    QUOTES,
    WHITESPACE,
    find_duplicate_server,
    parse_ipv6,
)

_OUTER_WHITESPACE = f"{WHITESPACE}\r\n"
_MAX_LENGTH = 1000  # characters; the longest valid triad has 780

# RFC 1035 limits a name to 253 characters and each label to 63.
# Avoid possessive groups: before Python 3.11.5, one that fails keeps its partial match.
_HOST_NAME = r"(?![\w.-]{254})(?![0-9.]++(?![\w-]))[\w-]{1,63}+(?:\.[\w-]{1,63}+)*\.?+"
# Without an '@' this is a license file, not a host.
_LICENSE_FILE = r"[\w.-]*\.(?i:lic|dat)(?![^,\s])"
_HOST = rf"{_HOST_NAME}|{IPV4}|\[[0-9A-Fa-f:.]++\]"
# Matches ``port@host``, ``@host`` or ``host``, and captures the port and the host.
_match_entry = re.compile(
    rf"[{WHITESPACE}]*+(?:([0-9]*+)@|(?!{_LICENSE_FILE}))({_HOST})[{WHITESPACE}]*+",
    re.ASCII,
).fullmatch


def parse_servername(
    text: str,
    *,
    source: str | None = None,
    path: str | None = None,
    line: int | None = None,
    column: int | None = None,
) -> ServerName:
    """Parse a SERVERNAME value: one server, or a triad as primary, secondary, tertiary.

    Spaces around commas and one pair of quotes around the value are ignored. ``str()`` of the
    result is the canonical text. Does not block.

    Args:
        text: The value, without ``SERVERNAME=``.
        source: Where the text comes from, for ``ServerName.source`` and for errors.
        path: The file that contains the text; replaces ``source``.
        line: The 1-based line number in that file.
        column: The 1-based column of the first character.

    Raises:
        ServerNameError: The value is malformed. ``position`` (0-based, in ``text``), ``path``,
            ``line`` and ``column`` locate the error. ``suggestion`` is the corrected value if the
            fix is obvious.

    >>> parse_servername("27000@lic1, @lic2, lic3").secondary
    Endpoint(host='lic2', port=None)
    >>> str(parse_servername('"27000@lic1, @lic2, lic3"'))
    '27000@lic1,@lic2,@lic3'
    """
    endpoints = _parse_endpoints(text)
    if endpoints is None:
        raise _make_syntax_error(text, source=source, path=path, line=line, column=column or 1)
    for endpoint in endpoints:
        register_safe_host(endpoint.host, has_port=endpoint.port is not None)
    if path is not None:
        source = f"{path}, line {line}" if line is not None else path
    return ServerName(endpoints=endpoints, source=source)


def _parse_endpoints(text: str) -> tuple[Endpoint, ...] | None:
    """Parse a comma-separated list of one or three servers, or return None if it is invalid."""
    value = _strip_quotes(text)
    if len(value) > _MAX_LENGTH:
        return None
    endpoints = []
    distinct_hosts: set[str | bytes] = set()
    for entry in value.split(","):
        match = _match_entry(entry)
        if match is None:
            return None
        port_text, host = match.groups()
        port = int(port_text) if port_text else None
        if port is not None and not 0 < port <= MAX_PORT:
            return None
        if host[0] == "[":
            host = host[1:-1]
            address = parse_ipv6(host)
            if address is None:
                return None
            distinct_hosts.add(address)
        else:
            distinct_hosts.add(host.rstrip(".").lower())
        endpoints.append(Endpoint(host=host, port=port))
    if len(endpoints) not in {1, 3}:
        return None
    # A host may be repeated only with different ports.
    if len(distinct_hosts) < len(endpoints):
        servers = [(endpoint.host, endpoint.port) for endpoint in endpoints]
        return None if find_duplicate_server(servers) else tuple(endpoints)
    return tuple(endpoints)


def _strip_quotes(text: str) -> str:
    """Strip surrounding whitespace and one pair of enclosing quotes."""
    value = text.strip(_OUTER_WHITESPACE)
    if len(value) > 1 and value[0] in QUOTES and value[0] == value[-1]:
        return value[1:-1].strip(WHITESPACE)
    return value


def _make_syntax_error(
    text: str, *, source: str | None, path: str | None, line: int | None, column: int
) -> ServerNameError:
    """Build the error for an invalid SERVERNAME, with its location and a suggested fix."""
    # Imported lazily to keep startup fast.
    from palclient.formats.servername_hints import (
        SYNTAX_HINT,
        find_syntax_problem,
        suggest_correction,
    )
    from palclient.text.excerpt import mark_position

    value = _strip_quotes(text)
    problem = find_syntax_problem(value, limit=_MAX_LENGTH)
    position = text.index(value) + problem.offset

    suggestion = None
    remedy = SYNTAX_HINT
    if len(value) <= _MAX_LENGTH and (endpoints := _parse_endpoints(suggest_correction(value))):
        suggestion = ",".join(map(str, endpoints))
        key_prefix = "SERVERNAME=" if line else ""
        remedy = f"Write instead:\n    {key_prefix}{suggestion}"

    location = path or source or "SERVERNAME"
    if line:
        location += f", line {line}"
    excerpt = mark_position(text, position) if text.strip() else ""
    return ServerNameError(
        f"{location}, column {column + position}: {problem.message}.{excerpt}",
        value=text,
        position=position,
        suggestion=suggestion,
        path=path,
        line=line,
        column=column + position,
        advice=f"{problem.advice}\n{remedy}",
    )
