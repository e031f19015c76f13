"""``timeout``: connections are accepted, and nothing is answered."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import SILENCE_S, STATUS, connected, in_use, take
from tests.support.probing import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.real


def test_a_node_accepts_connections_and_ignores_requests(triad: FakeTriad) -> None:
    """Open connections are affected, too. With clients_only the triad still works."""
    name = str(uuid.uuid4())
    with connected(triad.primary) as kept:
        triad.primary.timeout(clients_only=True)
        kept.settimeout(SILENCE_S)
        kept.sendall(STATUS)
        with pytest.raises(TimeoutError):
            kept.recv(1)
        with pytest.raises(TimeoutError):
            take(triad.primary, name, timeout=SILENCE_S)
    assert triad.primary.is_master
    assert in_use(triad) == 0
    triad.heal()
    assert take(triad.primary, name)[0] == 201


@pytest.mark.slow
def test_a_node_ignores_its_peers_too(triad: FakeTriad) -> None:
    """Without clients_only the other nodes lose the node, and the secondary serves.

    After ``heal`` the primary becomes master again (T5).
    """
    term = triad.primary.term
    triad.primary.timeout()
    assert take(triad.secondary, after=term)[0] == 201
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.secondary
    triad.heal()
    wait_for(lambda: triad.primary.is_master, "the primary is back")
