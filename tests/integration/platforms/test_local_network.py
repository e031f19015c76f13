"""macOS keeps an application off the local network until its user permits it."""

import errno
import socket

import pytest

from palclient import Client, NoServerReachable
from palclient.transport import failures


@pytest.mark.parametrize("is_macos", [True, False])
def test_no_route_error_mentions_local_network_permission_only_on_macos(is_macos, monkeypatch):
    """macOS reports EHOSTUNREACH when an application lacks that permission."""

    def refuse(*_, **__):
        raise OSError(errno.EHOSTUNREACH, "No route to host")

    monkeypatch.setattr(failures, "IS_MACOS", is_macos)
    monkeypatch.setattr(socket, "create_connection", refuse)
    with Client("27000@127.0.0.1") as client, pytest.raises(NoServerReachable) as exc_info:
        client.usage(timeout=0)
    assert ("Privacy & Security > Local Network" in str(exc_info.value)) is is_macos
