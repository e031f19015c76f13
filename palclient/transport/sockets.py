"""What all sockets of palclient share: their options, creation and closing."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress

from palclient.platforms.locks import new_native_lock

NodeKey = tuple[str, int]  # host and port
IS_MACOS = sys.platform == "darwin"

socket_creation = new_native_lock()
"""Held while a socket is created and registered; a fork waits for it (``process_exit``).

A forked child closes the registered sockets of its parent, and cannot find others. Re-entrant,
because a signal handler may fork.
"""


NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0)
"""For ``send``: a program that embeds Python may die of SIGPIPE when the server has hung up."""

SOCKET_OPTIONS = [
    (level, getattr(socket, name), value)
    for level, name, value in (
        # Probe idle connections, in seconds: firewalls drop connections without traffic.
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 60),
        (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 60),  # its name on macOS
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 15),
    )
    if hasattr(socket, name)
]
if IS_MACOS:
    # SO_NOSIGPIPE, which Python does not name: macOS may send the signal to any thread.
    SOCKET_OPTIONS.append((socket.SOL_SOCKET, 0x1022, 1))


def close_socket(sock: socket.socket) -> None:
    """Close a socket, unless the application has closed its descriptor.

    Programs that become daemons close all descriptors. A number that was given to a file since then
    is left alone; one that was given to another socket cannot be told from ours.
    """
    # AttributeError: gevent has already destroyed the event loop of the socket's thread.
    with suppress(AttributeError):
        try:
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        except OSError:
            if sock.fileno() >= 0:
                sock.detach()
        else:
            sock.close()
