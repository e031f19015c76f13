"""How faults are applied to connections."""

from __future__ import annotations

from typing import Any

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import STATUS_REQUEST, connect
from tests.support.probing import WAIT_TIMEOUT_S, wait_for
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real


def test_delayed_response_is_discarded_when_client_disconnects() -> None:
    """Otherwise each client that gives up would leak a timer for the length of the delay."""
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.tertiary.latency(3600, clients_only=True)
        process: Any = triad.tertiary._process
        transport = process._runner.commands.injector._faulty_transport
        with connect(triad.tertiary) as client:
            client.sendall(STATUS_REQUEST)
            wait_for(lambda: transport._pending, "the reply waits")
        wait_for(lambda: not transport._pending, "the reply is dropped")
