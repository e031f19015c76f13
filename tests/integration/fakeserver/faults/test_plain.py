"""The fault ``plain``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_tls_fault


def test_client_rejects_node_without_tls() -> None:
    assert "does not speak TLS" in checkout_error_with_tls_fault("plain")
