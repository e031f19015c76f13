"""``wrong_version``: a node with another protocol version."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import request_checkout, responds_to_status
from tests.support.probing import request_node

pytestmark = pytest.mark.real


def test_wrong_version_rejects_status_and_checkout_until_healed(triad: FakeTriad) -> None:
    triad.primary.wrong_version(clients_only=True)
    for status, problem in (
        request_node(triad.primary, "GET", "/v1/status"),
        request_checkout(triad.primary),
    ):
        assert status == 400
        assert problem["type"] == "urn:palclient:problem:unsupported-version"
        assert problem["code"] == -83  # The FLEXnet error number for a version mismatch.
    triad.heal()
    assert responds_to_status(triad.primary)
