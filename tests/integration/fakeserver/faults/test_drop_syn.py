"""``drop_syn``: connection attempts time out."""

from __future__ import annotations

import sys

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    SHORT_TIMEOUT_S,
    STATUS_REQUEST,
    connect,
    responds_to_status,
)

pytestmark = pytest.mark.real


@pytest.mark.skipif(
    sys.platform != "linux", reason="other kernels have no way to leave a connection unanswered"
)
def test_drop_syn_makes_new_and_open_connections_time_out(triad: FakeTriad) -> None:
    with connect(triad.primary) as open_connection:
        assert responds_to_status(triad.primary)  # By now, it has accepted the first connection.
        triad.primary.drop_syn()
        # The fault fills the listen backlog, which must still be full on a second attempt.
        for _ in range(2):
            with pytest.raises(TimeoutError):
                connect(triad.primary, timeout=SHORT_TIMEOUT_S)

        open_connection.settimeout(SHORT_TIMEOUT_S)
        open_connection.sendall(STATUS_REQUEST)
        with pytest.raises(TimeoutError):
            open_connection.recv(1)

    triad.heal()
    assert responds_to_status(triad.primary)
