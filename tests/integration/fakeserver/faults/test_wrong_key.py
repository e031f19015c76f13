"""The fault ``wrong_key``."""

from __future__ import annotations

from fakeserver import FakeTriad
from palclient import Client
from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_signature_fault
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S


def test_client_rejects_server_key_missing_from_license() -> None:
    assert "its key is not in the license" in checkout_error_with_signature_fault("wrong_key")


def test_client_without_publisher_keys_accepts_wrong_server_key() -> None:
    """Without publisher keys, the client does not verify signatures."""
    with FakeTriad(
        features={"F": 2}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.primary.wrong_key()
        with Client(triad.servername) as client:
            client.checkout("F").checkin()
