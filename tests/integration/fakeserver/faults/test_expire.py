"""``expire``: an expired license."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import take
from tests.support.probing import request_node

pytestmark = pytest.mark.real


def test_an_expired_license_keeps_existing_leases(triad: FakeTriad) -> None:
    """F, expire; protocol: expired, -10. Existing leases stay valid, also at the next master."""
    name = str(uuid.uuid4())
    assert take(triad.primary, name)[0] == 201
    triad.expire("X")
    status, problem = take(triad.primary)
    assert status == 403
    assert problem["type"] == "urn:palclient:problem:expired"
    assert problem["code"] == -10
    assert take(triad.primary, name)[0] == 200
    assert (
        request_node(triad.primary, "POST", "/v1/renewals", {"ids": [name]})[1]["results"][name][
            "ttl_s"
        ]
        == 30.0
    )
    term = triad.primary.term
    triad.primary.kill()
    assert take(triad.secondary, after=term)[0] == 403
    assert take(triad.secondary, name)[0] == 200
    triad.heal()
    assert take(triad.secondary)[0] == 201
