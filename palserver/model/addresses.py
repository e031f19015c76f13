"""The addresses of license servers."""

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
