"""Read and write the network addresses of license servers and their clients."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

DEFAULT_PORTS = range(27000, 27010)
"""Where a server listens whose SERVER line names no port (T13)."""


def format_server_name(address: tuple[str, int]) -> str:
    """Return an address as a SERVERNAME entry: ``27000@host``, or ``@host`` for port 0."""
    host, port = address
    return f"{port or ''}@[{host}]" if ":" in host else f"{port or ''}@{host}"


def matches_any_server(name: str, names: Iterable[str]) -> bool:
    """Whether a ``port@host`` is one of these. Either side may leave out the port or the domain.

    >>> [is_among("27000@lic1", [each]) for each in ("@LIC1", "27000@lic1.example", "27001@lic1")]
    [True, True, False]
    """
    port, _, host = name.lower().partition("@")
    for other_port, _, other in (each.lower().partition("@") for each in names):
        is_same_host = host in {other, other.partition(".")[0]} or other == host.partition(".")[0]
        if is_same_host and (port == other_port or not port or not other_port):
            return True
    return False


def is_loopback(host: str) -> bool:
    """Whether a host is an IP address of the loopback interface."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def normalize_ip_address(text: str) -> str:
    """Return a client's IP address without the port that some proxies add, and without a zone.

    >>> [plain_address(each) for each in ("10.0.0.7:5123", "[fe80::7%2]:5123", "::ffff:10.0.0.7")]
    ['10.0.0.7', 'fe80::7', '10.0.0.7']
    """
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    # A socket for both families shows an IPv4 client in this form.
    return (text.lower().removeprefix("::ffff:") if "." in text else text).partition("%")[0]
