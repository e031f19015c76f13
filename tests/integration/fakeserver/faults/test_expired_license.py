"""The fault ``expired_license``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import signature_error


def test_a_client_rejects_an_expired_license() -> None:
    """K7: the error says which check failed."""
    assert "its license for F has expired" in signature_error("expired_license")
