"""The fault ``expired_license``."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from palclient import Client, TriadUnavailable
from tests.integration.fakeserver.faults.checkout_errors import checkout_error_with_signature_fault
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S


def test_client_rejects_server_with_expired_license() -> None:
    assert "its license for F has expired" in checkout_error_with_signature_fault("expired_license")


def test_user_of_triad_is_told_to_check_date() -> None:
    """The standbys respond normally, so the error is not ``NoServerReachable``."""
    with FakeTriad(
        features={"F": 1}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.play("expired_license")
        with (
            Client(triad.servername, publisher_keys=triad.publisher_keys) as client,
            pytest.raises(TriadUnavailable) as caught,
        ):
            client.checkout("F", timeout=0)
    assert "Check this computer's date" in caught.value.user_message
