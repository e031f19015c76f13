"""The fault ``untrusted``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_tls_fault


def test_client_rejects_certificate_from_unknown_ca() -> None:
    assert "unknown issuer" in checkout_error_with_tls_fault("untrusted")
