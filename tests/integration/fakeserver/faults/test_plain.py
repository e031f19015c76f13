"""The fault ``plain``."""

from __future__ import annotations

from tests.integration.fakeserver.faults.rejections import tls_error


def test_a_client_rejects_a_node_without_tls() -> None:
    """S3, S6: the error says what is wrong."""
    assert "does not speak TLS" in tls_error("plain")
