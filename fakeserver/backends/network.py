"""Match this machine to a SERVER line of the license file, and bind that line's address."""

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
    """A SERVER line, with its host name resolved on this machine.

    Attributes:
        hostids: The host IDs on the SERVER line.
        addresses: The host's IP addresses; empty if the lookup failed.
        local_address: The first address that belongs to this machine, or an empty string.
        aliases: Other names that clients may use for the host.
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
        """Return ``hostids`` plus a host ID for the local IP address."""
        return (*hostids, f"INTERNET={self.local_address}")

    def bind(self) -> socket.socket:
        """Bind the SERVER line's port, or a default port if it has none. Raises FakeTriadError."""
        if self.port is None:
            return bind_default_port(self.local_address)
        return bind_socket(self.local_address, self.port)


def require_shared_secret() -> None:
    """Raise FakeTriadError if no secret is set, since each machine would generate its own."""
    if not os.environ.get(SECRET_VARIABLE):
        raise FakeTriadError(
            f"--listen requires a shared secret. Set {SECRET_VARIABLE} to the same value on all"
            " three servers. To generate one, run"
            " `python3 -c 'import secrets; print(secrets.token_hex(16))'`. Alternatively, give each"
            " server a certificate with --tls-cert and --tls-ca."
        )


def list_local_hostids(overrides: Sequence[str]) -> tuple[str, ...]:
    """Return this machine's host IDs. Any ``overrides`` replace its Ethernet addresses."""
    hostids = overrides or [machine_id.hostid for machine_id in machine_ids()]
    return (*hostids, f"HOSTNAME={socket.gethostname()}")


def find_local_host(
    config: TriadConfig, hostids: Sequence[str], node: str | None
) -> ResolvedServerHost:
    """Return the SERVER line that matches this machine's address and host ID.

    If ``node`` is given, the line must also have that role.

    Raises:
        FakeTriadError: no line matches, or several do.
    """
    hosts = [
        _resolve_host(role, host, port, tuple(config.role_settings[role.value]["hostids"]))
        for role, (host, port) in zip(Role, config.addresses, strict=True)
    ]
    local = [host for host in hosts if host.local_address]
    candidates = [host for host in local if node in {None, host.role.value}]
    matches = [
        host
        for host in candidates
        if is_hostid_of(" ".join(host.hostids), host.with_address_hostid(hostids))
    ]
    if len(matches) == 1:
        return matches[0]
    if matches:
        roles = ", ".join(host.role.value for host in matches)
        raise FakeTriadError(
            f"This machine matches several SERVER lines. Select one with --node: {roles}."
        )
    if candidates:
        raise FakeTriadError(
            f"The SERVER line for {candidates[0].name} requires host ID"
            f" {' '.join(candidates[0].hostids)}, but this machine has {', '.join(hostids)}"
            f" ({WRONG_HOST}). Correct the line, or start the server that belongs on this machine."
        )
    if local:
        raise FakeTriadError(
            f"This machine, {local[0]}, is the {local[0].role.value}, not the {node}."
        )
    raise FakeTriadError(
        f"None of the SERVER lines resolves to this machine: {', '.join(map(str, hosts))}. Start"
        " each server on its own machine, or correct the host names in the license file, DNS or"
        " the hosts file."
    )


def _resolve_host(
    role: Role, name: str, port: int | None, hostids: tuple[str, ...]
) -> ResolvedServerHost:
    """Look up a license server's host name, and find which of its addresses is local. Blocks."""
    try:
        records = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    except (OSError, UnicodeError):
        records = []
    addresses = tuple(dict.fromkeys(str(address[0]) for *_, address in records))
    # Prefer non-loopback addresses: Debian's hosts file maps the machine's name to 127.0.1.1.
    local_address = next(filter(_is_local, sorted(addresses, key=is_loopback)), "")
    if local_address and local_address != name and is_loopback(local_address):
        raise FakeTriadError(
            f"{name} resolves to {local_address} on this machine, which the other servers cannot"
            " reach. Map it to its network address in the hosts file, or use that address on the"
            " SERVER line."
        )
    return ResolvedServerHost(
        role=role,
        name=name,
        port=port,
        hostids=hostids,
        addresses=addresses,
        local_address=local_address,
        aliases=(*addresses, *(canonical for _, _, _, canonical, _ in records if canonical)),
    )


def _is_local(address: str) -> bool:
    return is_loopback(address) or is_local_address(address)
