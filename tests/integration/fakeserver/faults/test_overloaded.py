"""``overloaded``: the node refuses requests for lack of capacity."""

from __future__ import annotations

import http.client
import json
import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import answers, take
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


@pytest.mark.parametrize("code", [503, 429])
def test_an_overloaded_node_says_when_to_retry(triad: FakeTriad, code: int) -> None:
    """F, overloaded; protocol: -106 with Retry-After, rounded up. Status requests are answered."""
    triad.primary.overloaded(1.5, status=code)
    connection = http.client.HTTPConnection(
        triad.primary.host, triad.primary.port, timeout=WAIT_TIMEOUT_S
    )
    connection.request("PUT", f"/v1/checkouts/{uuid.uuid4()}", body=json.dumps(CHECKOUT_BODY))
    reply = connection.getresponse()
    problem = json.loads(reply.read())
    connection.close()
    assert reply.status == code
    assert reply.headers["Retry-After"] == "2"
    assert problem["type"] == "urn:palclient:problem:overloaded"
    assert problem["status"] == code
    assert problem["code"] == -106
    assert answers(triad.primary)
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary
    triad.heal()
    assert take(triad.primary)[0] == 201
