"""``stale_master``: a deposed master that still claims to serve."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import count_seats_in_use, request_checkout
from tests.support.probing import WAIT_TIMEOUT_S, request_node

pytestmark = pytest.mark.real


def test_stale_master_serves_in_old_term_without_storing_grants(triad: FakeTriad) -> None:
    """The fault makes a standby fake successful responses, as a deposed master would send them."""
    triad.secondary.stale_master()
    node_status = request_node(triad.secondary, "GET", "/v1/status")[1]
    assert node_status["state"] == "master"
    assert node_status["quorum"] is True
    assert node_status["master"] == "secondary"
    assert node_status["term"] < (triad.primary.term or 0)

    checkout_id = str(uuid.uuid4())
    status, grant = request_checkout(triad.secondary, checkout_id)
    assert status == 201
    assert grant["id"] == checkout_id
    assert grant["term"] == node_status["term"]
    assert count_seats_in_use(triad) == 0

    _, renewal = request_node(triad.secondary, "POST", "/v1/renewals", {"ids": [checkout_id]})
    assert renewal["results"][checkout_id]["ttl_s"] > 0
    assert (
        request_node(triad.secondary, "DELETE", f"/v1/checkouts/{checkout_id}")[1]["returned"]
        is True
    )
    # The real master is unaffected.
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary
    assert count_seats_in_use(triad) == 0

    triad.heal()
    assert request_checkout(triad.secondary)[0] == 421  # Not the master.
