"""``stale_master``: a deposed master that still claims to serve."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import in_use, take
from tests.support.probing import WAIT_TIMEOUT_S, request_node

pytestmark = pytest.mark.real


def test_a_deposed_master_still_claims_to_serve(triad: FakeTriad) -> None:
    """F, stale_master; protocol: it serves in a lower term, and its grants are not stored."""
    triad.secondary.stale_master()
    node_status = request_node(triad.secondary, "GET", "/v1/status")[1]
    assert node_status["state"] == "master"
    assert node_status["quorum"] is True
    assert node_status["master"] == "secondary"
    assert node_status["term"] < (triad.primary.term or 0)
    name = str(uuid.uuid4())
    status, grant = take(triad.secondary, name)
    assert status == 201
    assert grant["id"] == name
    assert grant["term"] == node_status["term"]
    assert (
        request_node(triad.secondary, "POST", "/v1/renewals", {"ids": [name]})[1]["results"][name][
            "ttl_s"
        ]
        > 0
    )
    assert request_node(triad.secondary, "DELETE", f"/v1/checkouts/{name}")[1]["returned"] is True
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary
    assert in_use(triad) == 0
    triad.heal()
    assert take(triad.secondary)[0] == 421
