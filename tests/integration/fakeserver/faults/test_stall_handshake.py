"""The fault ``stall_handshake``."""

from __future__ import annotations

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_tls_fault
from tests.integration.fakeserver.faults.node_requests import connect


def test_client_times_out_on_stalled_handshake() -> None:
    assert "timed out" in checkout_error_with_tls_fault("stall_handshake", timeout=0.4)


def test_heal_closes_connections_with_stalled_handshakes() -> None:
    """Otherwise peers would wait seconds for their handshakes, without a quorum meanwhile."""
    with FakeTriad(features={"F": 1}, in_process=True, tls=True, start=("primary",)) as triad:
        triad.primary.stall_handshake()
        with connect(triad.primary) as peer:
            peer.sendall(b"\x16\x03\x01")  # the start of a ClientHello
            # Each query runs the node's event loop once, which lets it accept and read those bytes.
            for _ in range(10):
                triad.primary.inside("/v1/status")
            triad.heal()
            assert peer.recv(1) == b""
