"""Read and write the network addresses of license servers and their clients."""

from __future__ import annotations

import ipaddress

DEFAULT_PORTS = range(27000, 27010)
"""Where a server listens whose SERVER line names no port (T13)."""


def named(address: tuple[str, int]) -> str:
    """Return an address as a SERVERNAME entry: ``27000@host``, or ``@host`` for port 0."""
    host, port = address
    return f"{port or ''}@[{host}]" if ":" in host else f"{port or ''}@{host}"


def is_loopback(host: str) -> bool:
    """Whether a host is an IP address of the loopback interface."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def plain_address(text: str) -> str:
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
