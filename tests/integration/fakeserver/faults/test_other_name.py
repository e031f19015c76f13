"""The fault ``other_name``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import tls_error


def test_a_client_rejects_a_certificate_for_another_host() -> None:
    """S3, S6: the error says what is wrong."""
    assert "for other.example, not 127.0.0.1" in tls_error("other_name")
