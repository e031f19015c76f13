"""The fault ``stall_handshake``."""

from __future__ import annotations

from tests.fakeserver.faults.rejections import tls_error


def test_a_client_gives_up_a_stalled_handshake() -> None:
    """S3, S6: the error says what is wrong."""
    assert "timed out" in tls_error("stall_handshake", timeout=0.4)
