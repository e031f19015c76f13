"""Ask the system which IP addresses belong to this machine. All calls block."""

from __future__ import annotations

import socket
from ipaddress import ip_address

DISCARD_PORT = 9


def own_addresses(host: str) -> list[str]:
    """Look up a host name, and return those of its IP addresses that belong to this machine."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return list(filter(is_own, dict.fromkeys(str(address[0]) for *_, address in found)))


def is_own(address: str) -> bool:
    """Return whether an IP address belongs to this machine.

    It connects a UDP socket to the address, which sends no packet. The system then chooses the same
    address as the source only if it is local. To bind the address would not be a reliable test,
    since some systems allow binding any address.
    """
    try:
        with socket.socket(family_of(address), socket.SOCK_DGRAM) as probe:
            probe.connect((address, DISCARD_PORT))
            return ip_address(address).is_loopback or probe.getsockname()[0] == address
    except (OSError, ValueError):
        return False


def family_of(address: str) -> socket.AddressFamily:
    """Return the family of sockets for an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET
