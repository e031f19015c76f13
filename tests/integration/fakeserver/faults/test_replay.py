"""The fault ``replay``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_signature_fault


def test_client_rejects_replayed_response() -> None:
    assert "does not match this answer and request" in checkout_error_with_signature_fault("replay")
