"""Ports of the loopback interface, bound before a node starts."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress

from fakeserver.model.errors import FakeTriadError
from palclient.platforms.addresses import would_shadow_listener
from palserver.model.addresses import DEFAULT_PORTS

BACKLOG = 2048  # connections that may wait to be accepted; the kernel's limit may be lower

KEEP_ALIVE_OPTIONS = [
    (getattr(socket, name), seconds)
    for name, seconds in (("TCP_KEEPIDLE", 60), ("TCP_KEEPALIVE", 60), ("TCP_KEEPINTVL", 15))
    if hasattr(socket, name)
]
"""Probes of idle connections, in seconds. TCP_KEEPALIVE is the name of the first on macOS.

A node does not notice otherwise that a client is gone behind a firewall that forgot the connection.
"""

CAN_HAND_OVER_SOCKETS = os.name == "posix"
CAN_RESERVE = sys.platform == "linux"  # other systems cannot bind a second socket to a port


class ReservedPort:
    """A port of the loopback interface, reserved for one node.

    Port 0 means any free port; None means the first free one of 27000 to 27009 (T13).

    On Linux, a second socket that is bound but does not listen reserves the port while no process
    listens. Connections are refused then.
    """

    def __init__(self, host: str, port: int | None) -> None:
        reserved = bind_default_port(host) if port is None else bind_socket(host, port)
        self._reserved: socket.socket | None = reserved
        self.address: tuple[str, int] = self._reserved.getsockname()[:2]

    def hand_over(self) -> socket.socket | None:
        """Return a listening socket for the node to take over, or None if it must bind itself."""
        if not CAN_HAND_OVER_SOCKETS:
            self.close()
            return None
        if CAN_RESERVE or self._reserved is None:
            listener = bind_socket(*self.address)
        else:
            listener, self._reserved = self._reserved, None
        listener.listen(BACKLOG)
        return listener

    def close(self) -> None:
        """Release the port."""
        if self._reserved is not None:
            self._reserved.close()
            self._reserved = None


def bind_default_port(host: str) -> socket.socket:
    """Return a socket on the first free port of 27000 to 27009 (T13). Raises FakeTriadError."""
    cause: FakeTriadError | None = None
    for port in DEFAULT_PORTS:
        if would_shadow_listener(host, port):
            continue
        try:
            return bind_socket(host, port)
        except FakeTriadError as error:
            cause = cause or error
    first, last = DEFAULT_PORTS[0], DEFAULT_PORTS[-1]
    raise FakeTriadError(f"No port of {first} to {last} of {host} is free.") from cause


def bind_socket(host: str, port: int) -> socket.socket:
    """Return a socket bound to a port; 0 for any free one. Raises FakeTriadError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # Asyncio sets TCP_NODELAY only if the protocol is given.
    bound = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        # Allows a port with connections in TIME_WAIT. On Windows the option has another meaning.
        if os.name == "posix":
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # The connections that it accepts inherit this.
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # Python may know options that the system does not, as in Wine 8.
        with suppress(OSError):
            for option, seconds in KEEP_ALIVE_OPTIONS:
                bound.setsockopt(socket.IPPROTO_TCP, option, seconds)
        bound.bind((host, port))
    except OSError as error:
        bound.close()
        reason = error.strerror or error
        raise FakeTriadError(f"Cannot bind port {port} of {host}: {reason}.") from error
    return bound
