"""``disk_full``: every write fails."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import take
from tests.support.probing import request_node, wait_for

pytestmark = pytest.mark.real


def test_a_full_disk_keeps_a_node_from_granting_until_there_is_room(triad: FakeTriad) -> None:
    """F, disk_full; E7, T9: the node reports it, and the secondary serves.

    When there is room again, the node continues as after a restart, in the same process.
    """
    name, pid = str(uuid.uuid4()), triad.primary.pid
    term = take(triad.primary, name)[1]["term"]
    triad.primary.disk_full()
    node_status = request_node(triad.primary, "GET", "/v1/status")[1]
    assert node_status["state"] == "no_quorum"
    assert node_status["quorum"] is False
    assert node_status["master"] is None
    status, problem = take(triad.primary)
    assert status == 503
    assert problem["code"] == -97
    assert "node's disk is full" in problem["detail"]
    assert take(triad.secondary, name, after=term)[0] == 200
    triad.heal()
    wait_for(lambda: triad.primary.is_master, "the primary is back (T5)")
    assert take(triad.primary, name)[0] == 200
    assert triad.primary.pid == pid
    assert [entry.name for entry in triad.journal if entry.name in {"disk_full", "disk_has_room"}][
        -1
    ] == "disk_has_room"
