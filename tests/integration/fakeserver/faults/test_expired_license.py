"""The fault ``expired_license``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_signature_fault


def test_client_rejects_server_with_expired_license() -> None:
    assert "its license for F has expired" in checkout_error_with_signature_fault("expired_license")
