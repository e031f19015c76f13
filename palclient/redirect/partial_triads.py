"""Refuse to replace a triad with one server if ``--from-host`` selects only part of it.

``--from-host oak --to 6200@yew`` reads like a substitution, but would replace the whole value.
"""

from __future__ import annotations

import re
from contextlib import suppress

from palclient.errors import ServerNameError
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.redirect.hosts import matches_host_filter
from palclient.redirect.request import ServerNameEditOptions, normalize_servername

_WRONG_SEPARATOR = re.compile(r";|(?<=[\w\]])\s+(?=[0-9]*@)")


def explain_partial_triad(value: str, request: ServerNameEditOptions) -> str:
    """Return why a selected SERVERNAME must not be replaced, or an empty string."""
    if request.to is None or request.to.is_triad or not request.from_hosts:
        return ""
    triad = parse_triad(value)
    if triad is None or normalize_servername(value) in request.old_values:
        return ""
    members = list(map(str, triad.endpoints))
    selected = [
        member
        for member in members
        if any(matches_host_filter(member, host) for host in request.from_hosts)
    ]
    if selected == members:
        return ""
    new_server = str(request.to)
    example = ""
    if len(selected) == 1 and new_server.lower() not in map(str.lower, members):
        new_triad = ",".join(new_server if member in selected else member for member in members)
        # Quoted, because "," and "@" are operators in PowerShell.
        example = f' (--to "{new_triad}")'
    return (
        f"--from-host selects only part of the triad {triad}, but --to would replace all of it with"
        f" one server. To keep a triad, list three servers{example}. To replace it, pass all three"
        " to --from-host"
    )


def parse_triad(value: str) -> ServerName | None:
    """Parse a list of three servers, even with a trailing comment or the wrong separators."""
    for text in (re.split("[;#]", value)[0], value):
        with suppress(ServerNameError):
            servername = parse_servername(_WRONG_SEPARATOR.sub(",", text).strip(", "))
            if servername.is_triad:
                return servername
    return None
