"""``limit_data``: a reset in the middle of a reply."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, answers, connected, read_on
from tests.support.systems import skip_on_wine

pytestmark = pytest.mark.real


@pytest.mark.parametrize("after_bytes", [None, 9])
@skip_on_wine("it sends a FIN before each reset")
def test_a_reply_is_interrupted(triad: FakeTriad, after_bytes: int | None) -> None:
    """A part of the reply arrives, then the connection is reset."""
    triad.primary.limit_data(after_bytes, clients_only=True)
    pieces: list[bytes] = []
    with connected(triad.primary) as client:
        client.sendall(STATUS)
        with pytest.raises(ConnectionResetError):
            read_on(client, pieces)
    got = b"".join(pieces)
    assert got.startswith(b"HTTP/1.1 ")
    assert after_bytes is None or len(got) <= after_bytes
    assert b'"software"' not in got
    triad.heal()
    assert answers(triad.primary)
