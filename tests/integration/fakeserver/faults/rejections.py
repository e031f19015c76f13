"""Check that a client rejects nodes with a bad certificate or a bad signature."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from palclient import Client, TriadUnavailable
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S


def tls_error(fault: str, *, timeout: float = 0) -> str:
    """Return the client's error under a TLS fault. Before and after the fault, it gets a seat."""
    with FakeTriad(
        features={"F": 2}, in_process=True, tls=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert triad.ca_file
        with Client(triad.servername, tls=triad.ca_file) as client:
            client.checkout("F").checkin()
            triad.play(fault)
            with pytest.raises(TriadUnavailable) as caught:
                client.checkout("F", timeout=timeout)
            triad.heal()
            triad.wait_until_serving(WAIT_TIMEOUT_S)
            client.checkout("F").checkin()
    return str(caught.value)


def signature_error(fault: str) -> str:
    """Return the client's error under a signature fault. After the fault, it gets a seat."""
    with FakeTriad(
        features={"F": 2}, in_process=True, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.play(fault)
        with Client(triad.servername, publisher_keys=triad.publisher_keys) as client:
            with pytest.raises(TriadUnavailable, match="No license server presented") as caught:
                client.checkout("F", timeout=0)
            triad.heal()
            client.checkout("F").checkin()
    return str(caught.value)
