"""Python may know socket options that the system refuses, as in Wine 8."""

from __future__ import annotations

import errno
import socket

import pytest

from fakeserver.http.ports import bind_socket
from palclient import Client
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster


def test_sockets_work_without_times_for_keep_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    """The system's own times apply then."""

    def refuse(_sock: socket.socket, level: int, option: int, _value: int) -> None:
        if level == socket.IPPROTO_TCP and option != socket.TCP_NODELAY:
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr(socket.socket, "setsockopt", refuse)
    bind_socket("127.0.0.1", 0).close()
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        assert client.status().nodes[0].reachable
