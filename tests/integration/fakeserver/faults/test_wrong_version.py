"""``wrong_version``: a node with another protocol version."""

from __future__ import annotations

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import answers, take
from tests.support.probing import request_node

pytestmark = pytest.mark.real


def test_a_node_of_another_version(triad: FakeTriad) -> None:
    """F, wrong_version; protocol: unsupported-version, -83."""
    triad.primary.wrong_version(clients_only=True)
    for status, problem in (request_node(triad.primary, "GET", "/v1/status"), take(triad.primary)):
        assert status == 400
        assert problem["type"] == "urn:palclient:problem:unsupported-version"
        assert problem["code"] == -83
    triad.heal()
    assert answers(triad.primary)
