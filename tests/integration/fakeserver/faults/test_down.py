"""``down``: the port refuses connections."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    STATUS_REQUEST,
    connect,
    read_until_closed,
    responds_to_status,
)
from tests.support.probing import wait_for
from tests.support.systems import skip_on_wine

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
@skip_on_wine("it sends a FIN before each reset")
def test_down_refuses_and_resets_connections_without_killing_node(triad: FakeTriad) -> None:
    pid = triad.primary.pid
    with connect(triad.primary) as open_connection:
        open_connection.sendall(STATUS_REQUEST)
        assert open_connection.recv(12) == b"HTTP/1.1 200"

        triad.primary.down()
        with pytest.raises(ConnectionRefusedError):
            connect(triad.primary)
        with pytest.raises(ConnectionResetError):
            read_until_closed(open_connection, [])

    wait_for(lambda: triad.secondary.is_master, "the secondary takes over")
    triad.heal()
    assert responds_to_status(triad.primary)
    assert triad.primary.pid == pid
