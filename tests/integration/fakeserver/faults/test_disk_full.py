"""``disk_full``: every write fails."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import request_checkout
from tests.support.probing import request_node, wait_for

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
def test_full_disk_causes_failover_and_node_recovers_without_restart(triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    pid = triad.primary.pid

    # The primary's disk fills up after one checkout, so it stops serving.
    term = request_checkout(triad.primary, checkout_id)[1]["term"]
    triad.primary.disk_full()
    node_status = request_node(triad.primary, "GET", "/v1/status")[1]

    assert node_status["state"] == "no_quorum"
    assert node_status["quorum"] is False
    assert node_status["master"] is None

    status, problem = request_checkout(triad.primary)
    assert status == 503
    assert problem["code"] == -97  # The FLEXnet error number for a lost quorum.
    assert "node's disk is full" in problem["detail"]
    # 200 instead of 201: the new master already has this checkout.
    assert request_checkout(triad.secondary, checkout_id, after_term=term)[0] == 200

    triad.heal()
    wait_for(lambda: triad.primary.is_master, "the primary is master again")
    assert request_checkout(triad.primary, checkout_id)[0] == 200
    assert triad.primary.pid == pid

    disk_events = [
        entry.name for entry in triad.journal if entry.name in {"disk_full", "disk_has_room"}
    ]
    assert disk_events[-1] == "disk_has_room"
