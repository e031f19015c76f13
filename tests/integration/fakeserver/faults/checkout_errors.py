"""Check that a client rejects nodes with a bad certificate or a bad signature."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from palclient import Client, TriadUnavailable
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S


def checkout_error_with_tls_fault(fault: str, *, timeout: float = 0) -> str:
    """Inject a TLS fault on all nodes, and return the message of the failed checkout.

    Also check that checkouts succeed before the fault and after it is healed.
    """
    with FakeTriad(
        features={"F": 2}, in_process=True, tls=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert triad.ca_file
        with Client(triad.servername, tls=triad.ca_file) as client:
            client.checkout("F").checkin()
            triad.play(fault)
            with pytest.raises(TriadUnavailable) as exc_info:
                client.checkout("F", timeout=timeout)
            triad.heal()
            triad.wait_until_serving(WAIT_TIMEOUT_S)
            client.checkout("F").checkin()
    return str(exc_info.value)


def checkout_error_with_signature_fault(fault: str) -> str:
    """Inject a signature fault on all nodes, and return the message of the failed checkout.

    Also check that a checkout succeeds after the fault is healed.
    """
    with FakeTriad(
        features={"F": 2}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.play(fault)
        with Client(triad.servername, publisher_keys=triad.publisher_keys) as client:
            with pytest.raises(TriadUnavailable, match="No license server presented") as exc_info:
                client.checkout("F", timeout=0)
            triad.heal()
            client.checkout("F").checkin()
    return str(exc_info.value)
