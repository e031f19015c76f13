"""Determine which IP addresses belong to this machine. All functions block."""

from __future__ import annotations

import socket
import sys
from ipaddress import ip_address

DISCARD_PORT = 9
# A local listener accepts immediately, but Windows takes seconds to report a closed port.
LISTENER_TIMEOUT_S = 0.1


def resolve_local_addresses(host: str, *, must_resolve: bool = False) -> list[str]:
    """Resolve a host name, and return only the IP addresses that belong to this machine.

    If the lookup fails, the result is empty, or with ``must_resolve``, OSError is raised.
    """
    try:
        results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        if must_resolve and isinstance(error, OSError):
            raise
        return []
    addresses = dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in results)
    return list(filter(is_local_address, addresses))


def is_local_address(address: str) -> bool:
    """Return whether an IP address belongs to this machine. No packet is sent."""
    if _routes_to_self(address, bind_first=False):
        return True
    # The OS never selects some local addresses as a source, so they must be bound explicitly:
    # secondary IPv4 addresses on Linux, and SkipAsSource addresses on Windows.
    # With ip_nonlocal_bind, Linux binds any address. Connecting from a non-local one then fails
    # only for IPv4, so the test proves nothing for IPv6.
    is_bind_reliable = sys.platform != "linux" or get_address_family(address) == socket.AF_INET
    return is_bind_reliable and _routes_to_self(address, bind_first=True)


def _routes_to_self(address: str, *, bind_first: bool) -> bool:
    """Return whether ``address`` belongs to this machine, without sending a packet.

    When a UDP socket connects to a local address, the OS normally picks that same address as the
    source. It never picks a secondary address, so ``bind_first`` binds to the address explicitly.
    """
    try:
        ip = ip_address(address)
        if ip.is_multicast or ip.is_unspecified:
            return False
        with socket.socket(get_address_family(address), socket.SOCK_DGRAM) as probe:
            if bind_first:
                probe.bind((address, 0))
            probe.connect((address, DISCARD_PORT))
            return ip.is_loopback or probe.getsockname()[0] == address
    except (OSError, ValueError):
        return False


def would_shadow_listener(address: str, port: int) -> bool:
    """Return whether binding a local address would take connections away from another server.

    Windows and macOS allow binding a specific address while another process listens on the wildcard
    address with the same port. Linux refuses that bind. Call this before binding.
    """
    is_wildcard = address in {"0.0.0.0", "::"}  # noqa: S104
    return not is_wildcard and sys.platform != "linux" and _accepts_connections(address, port)


def _accepts_connections(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), timeout=LISTENER_TIMEOUT_S).close()
    except OSError:
        return False
    return True


def get_address_family(address: str) -> socket.AddressFamily:
    """Return the socket address family of an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET
