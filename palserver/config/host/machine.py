"""Find the SERVER line of this machine, and listen on its address. All calls block.

These are the rules T12 and T13 of docs/explanation/high-availability.md.
"""

from __future__ import annotations

import errno
import os
import re
import socket
from collections.abc import Sequence
from contextlib import ExitStack

from palclient.errors import ConfigError
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.server_host import get_local_hostids, get_server_host
from palclient.platforms.addresses import (
    get_address_family,
    is_local_address,
    resolve_local_addresses,
    would_shadow_listener,
)
from palserver.licensing.checks.license_check import WRONG_HOST
from palserver.model.addresses import DEFAULT_PORTS, is_loopback
from palserver.model.alerts import Alert
from palserver.model.roles import Role

__all__ = [
    "bind",
    "check_listen_after_restart",
    "check_loopback_only",
    "choose_wildcard_address",
    "find_local_server_line",
    "get_endpoint",
    "get_listen_endpoint",
    "get_local_hostids",
    "get_server_host",
    "is_local_address",
    "open_listeners",
    "resolve_listen_addresses",
    "resolve_local_addresses",
    "split_host_port",
]

BACKLOG = 2048
MAX_PORT = 65535


def get_endpoint(server: ServerLine) -> tuple[str, int | None]:
    """Return the host and the port of a SERVER line."""
    return server.host.lower(), server.port


def find_local_server_line(
    license_file: LicenseFile,
    hostids: Sequence[str],
    node: str | None,
    running: ServerLine | None = None,
) -> tuple[Role, ServerLine]:
    """Return this machine's role and SERVER line. Raises ConfigError unless exactly one fits.

    ``hostids`` are this machine's host IDs, and ``node`` is the role that ``--node`` names. For a
    reread, ``running`` is the server's present line. The line with the same host and port is then
    chosen, even if the new license has it in another position.
    """
    lines = zip(Role, license_file.servers, strict=False)
    own = [(role, server) for role, server in lines if is_hostid_of(server.hostid, hostids)]
    kept = [each for each in own if running and get_endpoint(each[1]) == get_endpoint(running)]
    if len(kept) == 1:
        return kept[0]
    fitting = [each for each in own if node in {None, each[0].value}]
    if not fitting and own and len(license_file.servers) == 1:
        raise ConfigError(
            f"{license_file.path} is a license for one server: it has no SERVER line for a {node}.",
            advice="If this server belongs to a triad, put the license for three back. For a single"
            " server, leave out --node.",
            code=WRONG_HOST,
        )
    if not fitting:
        raise ConfigError(
            f"{license_file.path} has no SERVER line for a {node} with this machine's host ID.",
            advice="Correct --node, or leave it out.",
            code=WRONG_HOST,
        )
    if len(fitting) > 1:
        fitting = [
            each for each in fitting if resolve_local_addresses(get_server_host(each[1]))
        ] or fitting
    if len(fitting) > 1:
        advice = f"Add --node, one of: {', '.join(role.value for role, _ in fitting)}."
        raise ConfigError("This machine fits several SERVER lines.", advice=advice)
    return fitting[0]


def split_host_port(text: str) -> tuple[str, int | None]:
    """Read HOST or HOST:PORT.

    >>> split_host_port("[::1]:27000"), split_host_port("::1"), split_host_port("lic1")
    (('::1', 27000), ('::1', None), ('lic1', None))
    """
    found = re.fullmatch(r"(\[.*\]|[^:]+):([0-9]{1,5})", text)
    return (found[1].strip("[]"), int(found[2])) if found else (text.strip("[]"), None)


def get_listen_endpoint(server: ServerLine, wanted: str | None) -> tuple[str, int | None]:
    """Return the host and the port to listen on.

    They come from ``wanted``, the value of ``--listen``. The SERVER line gives what that lacks.
    """
    host, port = split_host_port(wanted) if wanted else (get_server_host(server), None)
    if port and port > MAX_PORT:
        what = f"Cannot listen on port {port} of {host}: there is no such port."
        raise ConfigError(what, advice=f"Give --listen a port up to {MAX_PORT}.")
    return host.lower(), port or server.port


def resolve_listen_addresses(server: ServerLine, wanted: str | None) -> list[str]:
    """Return the IP addresses to listen on. Raises ConfigError if this machine has none of them.

    They are the addresses of the host in ``wanted`` (``--listen``), or else in the SERVER line.
    """
    host, _ = get_listen_endpoint(server, wanted)
    addresses = [host] if host in {"0.0.0.0", "::"} else resolve_local_addresses(host)  # noqa: S104
    if not addresses:
        raise ConfigError(
            f"Cannot listen on {host}: it is not a name or address of this machine.",
            advice=_advise_host(wanted),
        )
    return addresses


def _advise_host(wanted: str | None) -> str:
    if not wanted:
        return (
            "Correct the host on the SERVER line, which is not signed, or name an address:"
            " --listen 0.0.0.0 means all of them."
        )
    # A port alone, or the form of SERVERNAME.
    found = re.fullmatch(r"[*:]*([0-9]{1,5})(?:@.*)?", wanted)
    example = f"0.0.0.0:{found[1]}" if found else "0.0.0.0"  # noqa: S104
    return f"The value of --listen must be HOST or HOST:PORT, such as {example} for all addresses."


def check_loopback_only(
    server: ServerLine, wanted: str | None, addresses: Sequence[str]
) -> list[Alert]:
    """Warn if the server's host name resolves only to loopback, which other computers cannot reach.

    For example, Debian resolves a machine's own name to 127.0.1.1. ``wanted`` is the value of
    ``--listen``, and ``addresses`` are the addresses to listen on. A host such as ``localhost``
    gets no warning, since the administrator then wants loopback.
    """
    host, _ = get_listen_endpoint(server, wanted)
    is_meant = is_loopback(host) or host.rstrip(".").rpartition(".")[2] == "localhost"
    if is_meant or not all(map(is_loopback, addresses)):
        return []
    text = (
        f"Other computers cannot reach this server: here {host} is the loopback address"
        f" {addresses[0]}. Start it with --listen 0.0.0.0, or correct the hosts file."
    )
    return [Alert(kind="listen", text=text)]


def choose_wildcard_address(server: ServerLine) -> str | None:
    """Return ``0.0.0.0`` as the address to listen on, if the host's name leads only to loopback.

    On Debian a machine's own name leads to 127.0.1.1, which other computers cannot reach. The
    result is None if the host of the SERVER line has another address. It is also None for a host
    such as ``localhost``, where the administrator wants loopback.
    """
    addresses = resolve_local_addresses(get_server_host(server))
    return "0.0.0.0" if addresses and check_loopback_only(server, None, addresses) else None  # noqa: S104


def open_listeners(
    server: ServerLine, wanted: str | None, alerts: list[Alert] | None = None
) -> list[socket.socket]:
    """Return listening sockets for a SERVER line, or for ``--listen``. Raises ConfigError.

    A warning is added to ``alerts`` if the sockets hide another server on the same port.
    """
    host, port = get_listen_endpoint(server, wanted)
    addresses = resolve_listen_addresses(server, wanted)
    cause = ""
    for each in [port] if port else DEFAULT_PORTS:
        hidden = [address for address in addresses if would_shadow_listener(address, each)]
        try:
            with ExitStack() as bound:
                sockets = [bound.enter_context(bind(address, each)) for address in addresses]
                bound.pop_all()
                # Only a warning, because clients may already depend on this port.
                if hidden and alerts is not None:
                    alerts.append(_describe_port_conflict(hidden[0], each))
                return sockets
        except OSError as error:
            is_taken = error.errno == errno.EADDRINUSE
            cause = "it is already in use" if is_taken else os.strerror(error.errno or 0)
    place = "into --listen" if wanted and split_host_port(wanted)[1] else "on the SERVER line"
    raise ConfigError(
        f"Cannot listen on port {port or '27000 to 27009'} of {host}: {cause}.",
        advice=f"Stop the program that has the port, or write another one {place} and"
        " in the clients' SERVERNAME. The port is not signed.",
    )


def _describe_port_conflict(address: str, port: int) -> Alert:
    text = (
        f"Port {port} is also used by another server, whose clients would reach this one when"
        f" they connect to {address}. Give one of the two a different port, on its"
        " SERVER line and in its clients' SERVERNAME."
    )
    return Alert(kind="listen", text=text)


def check_listen_after_restart(
    server: ServerLine, wanted: str | None, current_port: int
) -> list[Alert]:
    """Test whether the server could listen after a restart with a new license or new settings.

    ``server`` is the new SERVER line, and ``wanted`` is the new value of ``--listen``. The new port
    is opened for a moment, unless it is ``own_port``, on which the running server listens.

    Raises ConfigError if the server could not listen. Returns a warning if it would listen only on
    loopback by mistake, or would hide another server.
    """
    _, port = get_listen_endpoint(server, wanted)
    alerts: list[Alert] = []
    if port not in {None, current_port}:
        for each in open_listeners(server, wanted, alerts):
            each.close()
    return [*alerts, *check_loopback_only(server, wanted, resolve_listen_addresses(server, wanted))]


def bind(address: str, port: int) -> socket.socket:
    """Return a listening socket. Raises OSError."""
    is_dual = address == "::" and socket.has_dualstack_ipv6()
    return socket.create_server(
        (address, port), family=get_address_family(address), backlog=BACKLOG, dualstack_ipv6=is_dual
    )
