"""``expire``: an expired license."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import request_checkout
from tests.support.probing import request_node

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
def test_expire_denies_new_checkouts_but_keeps_existing_leases(triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    assert request_checkout(triad.primary, checkout_id)[0] == 201

    triad.expire("X")
    status, problem = request_checkout(triad.primary)
    assert status == 403
    assert problem["type"] == "urn:palclient:problem:expired"
    assert problem["code"] == -10  # The FLEXnet error number for an expired license.
    # The existing checkout can still be repeated, and renewed for the full TTL.
    assert request_checkout(triad.primary, checkout_id)[0] == 200

    _, renewal = request_node(triad.primary, "POST", "/v1/renewals", {"ids": [checkout_id]})
    assert renewal["results"][checkout_id]["ttl_s"] == 30.0  # The fixture's TTL.

    # The same holds after a failover.
    term = triad.primary.term
    triad.primary.kill()
    assert request_checkout(triad.secondary, after_term=term)[0] == 403
    assert request_checkout(triad.secondary, checkout_id)[0] == 200

    triad.heal()
    assert request_checkout(triad.secondary)[0] == 201
