"""Match the hosts in a SERVERNAME against ``--from-host`` patterns (R2)."""

from __future__ import annotations

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import NamedTuple

from palclient.errors import ConfigError
from palclient.models import DEFAULT_PORTS
from palclient.text.lexical import list_host_spellings


class HostFilter(NamedTuple):
    """One server of ``--from-host``. Without a port, it matches every port."""

    pattern: str
    port: int | None = None


def parse_host_filters(text: str) -> list[HostFilter]:
    """Parse a list of hosts or patterns, with optional ports, as in ``27000@[2001:db8::7]``."""
    entries = _split_entries(text)
    filters = []
    for entry in entries:
        host = re.sub(r"^(\[.*\]|[^:]*):[0-9]+$", r"\1", entry.rpartition("@")[2]).rstrip(".")
        pattern = list_host_spellings(host.strip("[]"))[0] if ":" in host else host
        if pattern and re.fullmatch(r"[0-9]{0,9}|\*", entry.rpartition("@")[0]):
            filters.append(HostFilter(pattern, _parse_port(entry)))
    # An empty host, perhaps from an unset shell variable, would silently match nothing.
    if not filters or len(filters) < len(entries):
        raise ConfigError(
            f"from_host must be a host, PORT@HOST or a pattern such as 'lic*', got {text!a}."
        )
    return filters


@lru_cache(maxsize=64)  # Most clients have the same value.
def matches_host_filter(value: str, host_filter: HostFilter) -> bool:
    """Return whether a SERVERNAME, valid or not, lists a server that matches the filter.

    Case, a trailing dot and IPv6 notation are ignored. ``lic1`` matches ``lic1.corp.example``,
    because a client's resolver appends its own domain. A server without a port matches each of the
    default ports, because a client tries them all.
    """
    return any(
        _host_matches(host, host_filter.pattern)
        and host_filter.port in (None, *(DEFAULT_PORTS if port is None else [port]))
        for host, port in list_servers(value)
    )


def contains_host(text: str, host: str) -> bool:
    """Return whether ``text`` contains the host as a word, in any domain. Wildcards never match."""
    is_address = ":" in host or host.rpartition(".")[2].isdecimal()
    name = host if is_address else host.partition(".")[0]
    return bool(re.search(rf"(?ai)(?<![\w-]){re.escape(name)}(?![\w-])", text))


def _host_matches(host: str, pattern: str) -> bool:
    if any(fnmatchcase(spelling, pattern) for spelling in list_host_spellings(host)):
        return True
    # IP addresses have no short form: 10 must not match 10.0.0.7.
    if ":" in host or any(name.rpartition(".")[2].isdecimal() for name in (host, pattern)):
        return False
    return fnmatchcase(host.partition(".")[0], pattern) or host == pattern.partition(".")[0]


def list_servers(value: str) -> Iterator[tuple[str, int | None]]:
    """Yield each host and port of a list, even a malformed one: ``1@a;1@b``, ``a, b``, ``a:1``."""
    for entry in _split_entries(value):
        host = entry.rpartition("@")[2]
        if host.startswith("["):
            host = host[1:].partition("]")[0]
        elif host.count(":") == 1:
            host = host.partition(":")[0]
        if name := host.rstrip("."):
            yield name, _parse_port(entry)


def _split_entries(text: str) -> list[str]:
    without_spaces = re.sub(r"(?<![\w.:-])([0-9]{1,9}) *@ *", r"\1@", text.lower())
    return re.findall(r"[^,;\s\"']+", without_spaces)


def _parse_port(entry: str) -> int | None:
    """Return the port of ``27000@lic1``, or of the common mistake ``lic1:27000``."""
    match = re.match(r"([0-9]{1,9})@|(?:\[.*\]|[^:]+):([0-9]{1,9})$", entry)
    return int(match[1] or match[2]) if match else None
