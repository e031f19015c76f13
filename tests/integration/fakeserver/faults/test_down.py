"""``down``: the port refuses connections."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, answers, connected, read_on
from tests.support.probing import wait_for
from tests.support.systems import skip_on_wine

pytestmark = pytest.mark.real


@skip_on_wine("it sends a FIN before each reset")
def test_a_port_refuses_connections_until_heal(triad: FakeTriad) -> None:
    """New connections are refused, open ones are reset, and the process continues."""
    pid = triad.primary.pid
    with connected(triad.primary) as kept:
        kept.sendall(STATUS)
        assert kept.recv(12) == b"HTTP/1.1 200"
        triad.primary.down()
        with pytest.raises(ConnectionRefusedError):
            connected(triad.primary)
        with pytest.raises(ConnectionResetError):
            read_on(kept, [])
    wait_for(lambda: triad.secondary.is_master, "the secondary takes over")
    triad.heal()
    assert answers(triad.primary)
    assert triad.primary.pid == pid
