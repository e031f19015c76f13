"""The fault ``stall_handshake``."""

from __future__ import annotations

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import connected
from tests.integration.fakeserver.faults.rejections import tls_error


def test_a_client_gives_up_a_stalled_handshake() -> None:
    """S3, S6: the error says what is wrong."""
    assert "timed out" in tls_error("stall_handshake", timeout=0.4)


def test_healing_ends_the_stalled_handshakes() -> None:
    """Otherwise the other nodes wait for them for seconds, and there is no quorum meanwhile."""
    with FakeTriad(features={"F": 1}, in_process=True, tls=True, start=("primary",)) as triad:
        triad.primary.stall_handshake()
        with connected(triad.primary) as peer:
            peer.sendall(b"\x16\x03\x01")  # the start of a ClientHello
            # Each command takes a turn of the node's loop, so it has then accepted and read that.
            for _ in range(10):
                triad.primary.inside("/v1/status")
            triad.heal()
            assert peer.recv(1) == b""
