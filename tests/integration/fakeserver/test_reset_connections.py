"""Connections that the client has reset, on which macOS fails ``setsockopt`` with EINVAL."""

import errno
import gc
import socket
from contextlib import suppress

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    STATUS_REQUEST,
    connect,
    read_until_closed,
    responds_to_status,
)
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


@pytest.fixture
def node():
    """A node that runs in this process, so that its sockets can be patched."""
    with FakeTriad(in_process=True, start=["primary"], heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        yield triad.primary


def refuse_option(monkeypatch, level, option):
    setsockopt = socket.socket.setsockopt

    def set_unless_refused(sock, *arguments):
        if arguments[:2] == (level, option):
            raise OSError(errno.EINVAL, "Invalid argument")
        setsockopt(sock, *arguments)

    monkeypatch.setattr(socket.socket, "setsockopt", set_unless_refused)


def read_remaining(client):
    chunks = []
    with suppress(ConnectionError):
        read_until_closed(client, chunks)
    return b"".join(chunks)


def test_down_closes_every_connection(node, monkeypatch):
    refuse_option(monkeypatch, socket.SOL_SOCKET, socket.SO_LINGER)
    with connect(node) as first, connect(node) as second:
        assert responds_to_status(node)  # The earlier connections have now been accepted.
        node.down()
        assert read_remaining(first) == b""
        assert read_remaining(second) == b""
    node.heal()
    assert responds_to_status(node)


def test_cut_closes_connection_without_error(node, monkeypatch, caplog):
    refuse_option(monkeypatch, socket.SOL_SOCKET, socket.SO_LINGER)
    node.play("cut", after_bytes=4)
    with connect(node) as client:
        client.sendall(STATUS_REQUEST)
        assert b"HTTP".startswith(read_remaining(client))
    node.heal()
    assert node.status(timeout=WAIT_TIMEOUT_S)["role"] == "primary"
    assert not caplog.records


def test_reset_before_accept_leaks_no_transport(node, monkeypatch, recwarn):
    with monkeypatch.context() as patch:
        refuse_option(patch, socket.IPPROTO_TCP, socket.TCP_NODELAY)
        with connect(node) as client:
            assert read_remaining(client) == b""
    assert responds_to_status(node)
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []
