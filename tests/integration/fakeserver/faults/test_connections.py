"""How faults are applied to connections."""

from __future__ import annotations

from typing import Any

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import STATUS, connected
from tests.support.probing import WAIT_TIMEOUT_S, wait_for
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real


def test_a_late_reply_is_dropped_with_its_connection() -> None:
    """Bounds: a client that gave up leaves no timer, however long the latency is."""
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.tertiary.latency(3600, clients_only=True)
        process: Any = triad.tertiary._process
        transport = process._runner.commands.injector._faulty_transport
        with connected(triad.tertiary) as client:
            client.sendall(STATUS)
            wait_for(lambda: transport._pending, "the reply waits")
        wait_for(lambda: not transport._pending, "the reply is dropped")
