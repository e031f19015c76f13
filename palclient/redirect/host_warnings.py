"""Warn about the parts of a ``--from-host`` value that matching ignores: ports and extra hosts."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from palclient.models import DEFAULT_PORTS
from palclient.redirect.hosts import matches_host_pattern, parse_host_pattern
from palclient.redirect.request import normalize_servername
from palclient.secrecy import hide_secrets
from palclient.text.excerpt import format_excerpt

_MAX_VALUES_SHOWN = 3


def warn_about_host_filters(
    from_hosts: Sequence[str], only_from: Iterable[str], old_values: Iterable[str]
) -> Iterator[str]:
    """Yield the warnings for a run that replaces the SERVERNAMEs in ``old_values``."""
    filters = []
    for text in from_hosts:
        *ignored, server = _split_servers(text) or [text]
        pattern = parse_host_pattern(text)
        filters.append((pattern, _parse_port(server)))
        if ignored:
            yield (
                f"--from-host takes one host, so {_quote(text)} only selects {_quote(pattern)}."
                " Repeat --from-host for each host, or pass the whole value to --from."
            )
    if all(port is None for _, port in filters):
        return
    # --from may list several entries of a registry value.
    named = {normalize_servername(part) for text in only_from for part in (text, *text.split(";"))}
    unintended = [
        value
        for value in dict.fromkeys(old_values)
        if normalize_servername(value) not in named
        and not any(_lists_server(value, pattern, port) for pattern, port in filters)
    ]
    if unintended:
        values = ", ".join(map(_quote, unintended[:_MAX_VALUES_SHOWN]))
        if len(unintended) > _MAX_VALUES_SHOWN:
            values += f" and {len(unintended) - _MAX_VALUES_SHOWN} more"
        yield (
            f"--from-host ignores the port, so it also selects {values}. To change only one"
            " SERVERNAME, pass it to --from instead."
        )


def _lists_server(value: str, pattern: str, port: int | None) -> bool:
    """Return whether a SERVERNAME lists a matching host on ``port``, or on any port for None."""
    ports = [
        _parse_port(server)
        for server in _split_servers(value)
        if matches_host_pattern(server, pattern)
    ]
    if port is None:
        return bool(ports)
    return port in ports or (None in ports and port in DEFAULT_PORTS)


def _split_servers(text: str) -> list[str]:
    without_spaces = re.sub(r"(?<![\w.:-])([0-9]{1,9}) *@ *", r"\1@", text)
    return re.findall(r"[^,;\s\"']+", without_spaces)


def _parse_port(server: str) -> int | None:
    """Return the port of ``27000@lic1``, or of the common mistake ``lic1:27000``."""
    match = re.match(r"([0-9]{1,9})@|[^:]+:([0-9]{1,9})$", server)
    return int(match[1] or match[2]) if match else None


def _quote(text: str) -> str:
    return f"'{format_excerpt(hide_secrets(text))}'"
