"""The fault ``wrong_key``."""

from __future__ import annotations

from fakeserver import FakeTriad
from palclient import Client
from tests.integration.fakeserver.faults.rejections import signature_error
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S


def test_a_client_rejects_an_unlicensed_key() -> None:
    """K7: the error says which check failed."""
    assert "its key is not in the license" in signature_error("wrong_key")


def test_clients_without_keys_do_not_notice() -> None:
    """K4: without publisher keys, signatures are not checked."""
    with FakeTriad(
        features={"F": 2}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.primary.wrong_key()
        with Client(triad.servername) as client:
            client.checkout("F").checkin()
