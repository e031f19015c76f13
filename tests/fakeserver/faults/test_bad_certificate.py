"""``expired_certificate``, ``other_name``, ``untrusted``, ``plain``, ``stall_handshake``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from palclient import Client, TriadUnavailable


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad with TLS; each test heals it."""
    with FakeTriad(features={"F": 2}, in_process=True, tls=True) as triad:
        triad.wait_until_serving()
        yield triad


@pytest.mark.parametrize(
    "fault, words",
    [
        ("expired_certificate", "has expired"),
        ("other_name", "for other.example, not 127.0.0.1"),
        ("untrusted", "unknown issuer"),
        ("plain", "does not speak TLS"),
        ("stall_handshake", "timed out"),
    ],
)
def test_no_seat_comes_from_a_node_without_a_good_certificate(
    triad: FakeTriad, fault: str, words: str
) -> None:
    """S3, S6: the client says what is wrong; without the fault it gets a seat."""
    assert triad.ca_file
    with Client(triad.servername, tls=triad.ca_file) as client:
        client.checkout("F").checkin()
        for node in triad.nodes:
            node.play(fault)
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("F", timeout=0.4 if fault == "stall_handshake" else 0)
        assert words in str(caught.value)
        triad.heal()
        triad.wait_until_serving()
        client.checkout("F").checkin()
