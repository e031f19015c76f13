"""``overloaded``: the node refuses requests for lack of capacity."""

from __future__ import annotations

import http.client
import json
import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import request_checkout, responds_to_status
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


@pytest.mark.parametrize("status", [503, 429])
def test_overloaded_node_rejects_checkout_with_retry_after(triad: FakeTriad, status: int) -> None:
    triad.primary.overloaded(1.5, status=status)
    connection = http.client.HTTPConnection(
        triad.primary.host, triad.primary.port, timeout=WAIT_TIMEOUT_S
    )
    connection.request("PUT", f"/v1/checkouts/{uuid.uuid4()}", body=json.dumps(CHECKOUT_BODY))
    response = connection.getresponse()
    problem = json.loads(response.read())
    connection.close()

    assert response.status == status
    assert response.headers["Retry-After"] == "2"  # 1.5 s, rounded up.
    assert problem["type"] == "urn:palclient:problem:overloaded"
    assert problem["status"] == status
    assert problem["code"] == -106
    assert responds_to_status(triad.primary)
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary

    triad.heal()
    assert request_checkout(triad.primary)[0] == 201
