"""``wrong_key``, ``replay``, ``strip_signature``, ``expired_license``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from palclient import Client, TriadUnavailable


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad that signs its replies; each test heals it."""
    with FakeTriad(features={"F": 2}, in_process=True, signed=True) as triad:
        triad.wait_until_serving()
        yield triad


@pytest.mark.parametrize(
    "fault, words",
    [
        ("wrong_key", "its key is not in the license"),
        ("replay", "does not match this answer and request"),
        ("strip_signature", "its answer is not signed"),
        ("expired_license", "its license for F has expired"),
    ],
)
def test_no_seat_comes_from_a_node_that_proves_nothing(
    triad: FakeTriad, fault: str, words: str
) -> None:
    """K7: the client says which check failed; without the fault it gets a seat."""
    for node in triad.nodes:
        node.play(fault)
    with Client(triad.servername, publisher_keys=triad.publisher_keys) as client:
        with pytest.raises(TriadUnavailable, match="No license server proved") as caught:
            client.checkout("F", timeout=0)
        assert words in str(caught.value)
        triad.heal()
        client.checkout("F").checkin()


def test_clients_without_keys_do_not_notice(triad: FakeTriad) -> None:
    """K4: without publisher keys all is as before."""
    triad.primary.wrong_key()
    with Client(triad.servername) as client:
        client.checkout("F").checkin()
    triad.heal()
