"""The fault ``expired_certificate``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_tls_fault


def test_client_rejects_expired_certificate() -> None:
    assert "has expired" in checkout_error_with_tls_fault("expired_certificate")
