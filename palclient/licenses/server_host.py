"""Tell whether a SERVER line names this machine, by host ID or by address. All calls block."""

from __future__ import annotations

import socket
from ipaddress import ip_address

from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.machine import machine_ids

DISCARD_PORT = 9


def host_of(server: ServerLine) -> str:
    """Return the host of a SERVER line; FLEXnet's ``this_host`` is this machine's name."""
    return socket.gethostname() if server.host.lower() == "this_host" else server.host.strip("[]")


def own_hostids(license_file: LicenseFile) -> list[str]:
    """Return the host IDs of this machine, in each form that a SERVER line can have.

    The form ``INTERNET=`` needs a DNS lookup, and is included only if the license uses it.
    """
    name = socket.gethostname()
    hostids = [*(own.hostid for own in machine_ids()), f"HOSTNAME={name}"]
    for server in license_file.servers:
        if "INTERNET=" in server.hostid.upper():
            hostids += [f"INTERNET={address}" for address in own_addresses(host_of(server))]
    return hostids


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
