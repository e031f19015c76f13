"""The fault ``expired_certificate``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import tls_error


def test_a_client_rejects_an_expired_certificate() -> None:
    """S3, S6: the error says what is wrong."""
    assert "has expired" in tls_error("expired_certificate")
