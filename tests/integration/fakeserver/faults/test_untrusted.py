"""The fault ``untrusted``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import tls_error


def test_a_client_rejects_an_unknown_authority() -> None:
    """S3, S6: the error says what is wrong."""
    assert "unknown issuer" in tls_error("untrusted")
