"""Parse and format the network addresses of license servers and their clients."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

DEFAULT_PORTS = range(27000, 27010)
"""The ports that a server may use if its SERVER line specifies none (T13)."""


def format_server_name(address: tuple[str, int]) -> str:
    """Format an address as a SERVERNAME entry: ``27000@host``, or ``@host`` for port 0."""
    host, port = address
    return f"{port or ''}@[{host}]" if ":" in host else f"{port or ''}@{host}"


def matches_any_server(name: str, names: Iterable[str]) -> bool:
    """Whether a ``port@host`` matches any of ``names``. Either side may omit its port or domain.

    >>> names = "@LIC1", "27000@lic1.example", "27001@lic1"
    >>> [matches_any_server("27000@lic1", [name]) for name in names]
    [True, True, False]
    """
    port, _, host = name.lower().partition("@")
    short_host = host.partition(".")[0]
    for other in names:
        other_port, _, other_host = other.lower().partition("@")
        other_short_host = other_host.partition(".")[0]
        hosts_match = host in {other_host, other_short_host} or other_host == short_host
        ports_match = port == other_port or not port or not other_port
        if hosts_match and ports_match:
            return True
    return False


def is_loopback(host: str) -> bool:
    """Whether ``host`` is a loopback IP address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def normalize_ip_address(text: str) -> str:
    """Reduce a client address to its bare IP, without a proxy-added port or an IPv6 zone.

    >>> addresses = "10.0.0.7:5123", "[fe80::7%2]:5123", "::ffff:10.0.0.7"
    >>> [normalize_ip_address(address) for address in addresses]
    ['10.0.0.7', 'fe80::7', '10.0.0.7']
    """
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    # A dual-stack socket reports IPv4 clients as IPv4-mapped IPv6 addresses.
    if "." in text:
        text = text.lower().removeprefix("::ffff:")
    return text.partition("%")[0]
