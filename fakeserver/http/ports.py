"""Binds and reserves loopback ports before the nodes start."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Container
from contextlib import suppress

from fakeserver.model.errors import FakeTriadError
from palclient.platforms.addresses import would_shadow_listener
from palserver.model.addresses import DEFAULT_PORTS

BACKLOG = 2048  # The kernel's limit may be lower.

KEEP_ALIVE_OPTIONS = [
    (getattr(socket, name), seconds)
    for name, seconds in (("TCP_KEEPIDLE", 60), ("TCP_KEEPALIVE", 60), ("TCP_KEEPINTVL", 15))
    if hasattr(socket, name)
]
"""TCP keepalive timings in seconds. TCP_KEEPALIVE is the macOS name for TCP_KEEPIDLE.

Without keepalive, a node would not notice when a firewall silently drops a client's connection.
"""

CAN_HAND_OVER_SOCKETS = os.name == "posix"
CAN_RESERVE = sys.platform == "linux"  # Other systems cannot bind two sockets to one port.


class ReservedPort:
    """A loopback port that is reserved for one node.

    Port 0 selects any free port, and None selects the first free one from 27000 to 27009 (T13),
    except for the addresses in ``taken``.

    On Linux, a bound socket that never listens holds the port while the node is down. Connections
    are refused during that time.
    """

    def __init__(self, host: str, port: int | None, taken: Container[object] = ()) -> None:
        reserved = bind_default_port(host, taken) if port is None else bind_socket(host, port)
        self._reserved: socket.socket | None = reserved
        self.address: tuple[str, int] = self._reserved.getsockname()[:2]

    def hand_over(self) -> socket.socket | None:
        """Return a listening socket for a node process to inherit, or None if it must bind one."""
        if not CAN_HAND_OVER_SOCKETS:
            self.close()
            return None
        if not CAN_RESERVE and self._reserved is not None:
            # Only Linux can bind two sockets to a port, so give up the socket that reserves it.
            listener, self._reserved = self._reserved, None
        else:
            listener = bind_socket(*self.address)
        listener.listen(BACKLOG)
        return listener

    def close(self) -> None:
        """Release the port."""
        if self._reserved is not None:
            self._reserved.close()
            self._reserved = None


def bind_default_port(host: str, taken: Container[object] = ()) -> socket.socket:
    """Bind the first free port in FLEXnet's default range, or raise FakeTriadError."""
    cause: FakeTriadError | None = None
    for port in DEFAULT_PORTS:
        if (host, port) in taken or would_shadow_listener(host, port):
            continue
        try:
            return bind_socket(host, port)
        except FakeTriadError as error:
            cause = cause or error
    first = DEFAULT_PORTS[0]
    last = DEFAULT_PORTS[-1]
    raise FakeTriadError(f"No free port between {first} and {last} on {host}.") from cause


def can_bind(host: str) -> bool:
    """Return whether a node can listen on this address."""
    try:
        bind_socket(host, 0).close()
    except FakeTriadError:
        return False
    return True


def bind_socket(host: str, port: int) -> socket.socket:
    """Bind a TCP socket with keepalive enabled, or raise FakeTriadError. Port 0 picks any port."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # asyncio only sets TCP_NODELAY if the protocol is explicit.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        # Allow rebinding during TIME_WAIT. The option has a different meaning on Windows.
        if os.name == "posix":
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # Accepted connections inherit this.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # Python may define options that the system does not support, as on Wine 8.
        with suppress(OSError):
            for option, seconds in KEEP_ALIVE_OPTIONS:
                sock.setsockopt(socket.IPPROTO_TCP, option, seconds)
        sock.bind((host, port))
    except OSError as error:
        sock.close()
        reason = error.strerror or error
        raise FakeTriadError(f"Cannot bind port {port} on {host}: {reason}.") from error
    return sock
