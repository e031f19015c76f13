"""The fault ``replay``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import signature_error


def test_a_client_rejects_a_replayed_answer() -> None:
    """K7: the error says which check failed."""
    assert "does not match this answer and request" in signature_error("replay")
