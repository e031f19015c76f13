"""Find which server of a license file this machine is, and bind its address (T12)."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass

from fakeserver.backends.credentials import SECRET_VARIABLE
from fakeserver.backends.triad_config import TriadConfig
from fakeserver.http.ports import bind_default_port, bind_socket
from fakeserver.model.errors import FakeTriadError
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.machine import machine_ids
from palclient.platforms.addresses import is_local_address
from palserver.licensing.checks.license_check import WRONG_HOST
from palserver.model.addresses import is_loopback
from palserver.model.roles import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedServerHost:
    """The host of a SERVER line, as this machine sees it.

    Attributes:
        hostids: The host IDs of the SERVER line.
        addresses: What the name resolves to; none for an unknown name.
        own: The first of them that this machine has, or empty.
        names: Other names by which clients may know it.
    """

    role: Role
    name: str
    port: int | None
    hostids: tuple[str, ...]
    addresses: tuple[str, ...]
    local_address: str
    aliases: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.name} ({', '.join(self.addresses) or 'unknown host'})"

    def with_address_hostid(self, hostids: Sequence[str]) -> tuple[str, ...]:
        """Return the host IDs of this machine, including one for its IP address."""
        return (*hostids, f"INTERNET={self.local_address}")

    def bind(self) -> socket.socket:
        """Return a socket on the port of the SERVER line (T13). Raises FakeTriadError."""
        return (
            bind_default_port(self.local_address)
            if self.port is None
            else bind_socket(self.local_address, self.port)
        )


def require_shared_secret() -> None:
    """Raise FakeTriadError if no secret was given. Each machine would create its own."""
    if not os.environ.get(SECRET_VARIABLE):
        raise FakeTriadError(
            f"--listen needs a secret that the three servers share. Set {SECRET_VARIABLE} to the same text"
            " on each of them. This prints a new one:"
            " python3 -c 'import secrets; print(secrets.token_hex(16))'. Or give each server a"
            " certificate: --tls-cert and --tls-ca."
        )


def list_local_hostids(given: Sequence[str]) -> tuple[str, ...]:
    """Return the host IDs of this machine; ``given`` replaces its Ethernet addresses."""
    return (*(given or [own.hostid for own in machine_ids()]), f"HOSTNAME={socket.gethostname()}")


def find_local_host(
    config: TriadConfig, hostids: Sequence[str], node: str | None
) -> ResolvedServerHost:
    """Return the host of the SERVER line that is for this machine.

    Its address and its host ID must be those of this machine, and its role ``node`` if given.

    Raises:
        FakeTriadError: no line fits, or several do.
    """
    hosts = [
        _resolve_host(role, host, port, tuple(config.role_settings[role.value]["hostids"]))
        for role, (host, port) in zip(Role, config.addresses, strict=True)
    ]
    here = [host for host in hosts if host.local_address]
    wanted = [host for host in here if node in {None, host.role.value}]
    fitting = [
        host
        for host in wanted
        if is_hostid_of(" ".join(host.hostids), host.with_address_hostid(hostids))
    ]
    if len(fitting) == 1:
        return fitting[0]
    if fitting:
        names = ", ".join(host.role.value for host in fitting)
        raise FakeTriadError(
            f"This machine fits several SERVER lines. Add --node, one of: {names}."
        )
    if wanted:
        raise FakeTriadError(
            f"The SERVER line of {wanted[0].name} is for the host ID {' '.join(wanted[0].hostids)};"
            f" this machine has {', '.join(hostids)} ({WRONG_HOST}). Correct the line, or start the"
            " right server here."
        )
    if here:
        raise FakeTriadError(
            f"This machine is {here[0]}, the {here[0].role.value}, not the {node}."
        )
    raise FakeTriadError(
        f"No SERVER line has an address of this machine: {', '.join(map(str, hosts))}. Start each"
        " server on its own machine, or correct the names in the file, in DNS or in the hosts file."
    )


def _resolve_host(
    role: Role, name: str, port: int | None, hostids: tuple[str, ...]
) -> ResolvedServerHost:
    """Resolve a name, and find out whether it is this machine. Blocks."""
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    except (OSError, UnicodeError):
        found = []
    addresses = tuple(dict.fromkeys(str(address[0]) for *_, address in found))
    # Loopback last: Debian's hosts file maps the machine's name to 127.0.1.1.
    own = next(filter(_is_local, sorted(addresses, key=is_loopback)), "")
    if own and own != name and is_loopback(own):
        raise FakeTriadError(
            f"{name} is {own} on this machine, which the other servers cannot reach. Give it its"
            " address on the network in the hosts file, or write that on the SERVER line."
        )
    return ResolvedServerHost(
        role=role,
        name=name,
        port=port,
        hostids=hostids,
        addresses=addresses,
        local_address=own,
        aliases=(*addresses, *(canonical for _, _, _, canonical, _ in found if canonical)),
    )


def _is_local(address: str) -> bool:
    return is_loopback(address) or is_local_address(address)
