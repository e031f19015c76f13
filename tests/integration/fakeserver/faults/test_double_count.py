"""``double_count``: a repeated checkout takes a second seat, as with FLEXnet."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import count_seats_in_use, request_checkout

pytestmark = pytest.mark.real


def test_repeated_checkout_uses_second_seat_until_healed(triad: FakeTriad) -> None:
    """Without the fault, repeating a request with the same ID uses no additional seat."""
    checkout_id = str(uuid.uuid4())
    assert request_checkout(triad.primary, checkout_id)[0] == 201

    triad.primary.double_count()
    assert count_seats_in_use(triad) == 1
    assert request_checkout(triad.primary, checkout_id)[0] == 200
    assert count_seats_in_use(triad) == 2

    triad.heal()
    assert count_seats_in_use(triad) == 1
