"""``double_count``: a repeated checkout takes a second seat, as with FLEXnet."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import in_use, take

pytestmark = pytest.mark.real


def test_a_client_that_asks_again_is_counted_twice(triad: FakeTriad) -> None:
    """F, double_count; G3: without the fault, a repeated request takes one seat."""
    name = str(uuid.uuid4())
    assert take(triad.primary, name)[0] == 201
    triad.primary.double_count()
    assert in_use(triad) == 1
    assert take(triad.primary, name)[0] == 200
    assert in_use(triad) == 2
    triad.heal()
    assert in_use(triad) == 1
