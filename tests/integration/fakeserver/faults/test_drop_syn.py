"""``drop_syn``: connection attempts get no answer."""

from __future__ import annotations

import sys

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import SILENCE_S, STATUS, answers, connected

pytestmark = pytest.mark.real


@pytest.mark.skipif(
    sys.platform != "linux", reason="other kernels have no way to leave a connection unanswered"
)
def test_a_port_drops_connection_attempts(triad: FakeTriad) -> None:
    """Connecting blocks until a timeout, and open connections stall."""
    with connected(triad.primary) as kept:
        triad.primary.drop_syn()
        for _ in range(2):
            with pytest.raises(TimeoutError):
                connected(triad.primary, timeout=SILENCE_S)
        kept.settimeout(SILENCE_S)
        kept.sendall(STATUS)
        with pytest.raises(TimeoutError):
            kept.recv(1)
    triad.heal()
    assert answers(triad.primary)
