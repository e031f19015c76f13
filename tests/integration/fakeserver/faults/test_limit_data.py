"""``limit_data``: a connection reset in the middle of a response."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    STATUS_REQUEST,
    connect,
    read_until_closed,
    responds_to_status,
)
from tests.support.systems import IS_WINDOWS, skip_on_wine

pytestmark = pytest.mark.real


@pytest.mark.parametrize("after_bytes", [None, 9])
@skip_on_wine("it sends a FIN before each reset")
def test_limit_data_resets_connection_after_partial_response(
    triad: FakeTriad, after_bytes: int | None
) -> None:
    triad.primary.limit_data(after_bytes, clients_only=True)
    chunks: list[bytes] = []
    with connect(triad.primary) as client:
        client.sendall(STATUS_REQUEST)
        with pytest.raises(ConnectionResetError):
            read_until_closed(client, chunks)

    received = b"".join(chunks)
    # Windows discards unread data when a reset arrives.
    assert received.startswith(b"HTTP/1.1 ") or (IS_WINDOWS and not received)
    assert after_bytes is None or len(received) <= after_bytes
    assert b'"software"' not in received  # A field near the end of the full response.

    triad.heal()
    assert responds_to_status(triad.primary)
