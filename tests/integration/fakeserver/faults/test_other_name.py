"""The fault ``other_name``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_tls_fault


def test_client_rejects_certificate_for_other_host() -> None:
    assert "for other.example, not 127.0.0.1" in checkout_error_with_tls_fault("other_name")
