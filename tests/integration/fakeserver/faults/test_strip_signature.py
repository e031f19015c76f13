"""The fault ``strip_signature``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_signature_fault


def test_client_rejects_unsigned_response() -> None:
    assert "its answer is not signed" in checkout_error_with_signature_fault("strip_signature")
