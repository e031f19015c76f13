"""Python may know socket options that the system refuses, as in Wine 8."""

from __future__ import annotations

import errno
import socket

import pytest

from fakeserver.http.ports import bound
from palclient.transport.pool import PooledConnection


def test_sockets_work_without_times_for_keep_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Issue 14: the system's own times apply then."""

    def refuse(_sock: socket.socket, level: int, option: int, _value: int) -> None:
        if level == socket.IPPROTO_TCP and option != socket.TCP_NODELAY:
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr(socket.socket, "setsockopt", refuse)
    with bound("127.0.0.1", 0) as port:
        PooledConnection(port.getsockname(), socket.AF_INET, 0).sock.close()
