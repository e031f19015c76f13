"""The fault ``strip_signature``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import signature_error


def test_a_client_rejects_an_unsigned_answer() -> None:
    """K7: the error says which check failed."""
    assert "its answer is not signed" in signature_error("strip_signature")
