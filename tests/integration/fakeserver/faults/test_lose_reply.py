"""``lose_reply``: requests are processed, but their responses are dropped."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    SHORT_TIMEOUT_S,
    count_seats_in_use,
    request_checkout,
    responds_to_status,
)
from tests.support.probing import request_node

pytestmark = pytest.mark.real


def test_checkout_retried_after_lost_responses_uses_one_seat(triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    triad.primary.lose_reply(2)
    assert responds_to_status(triad.primary)  # Status requests do not count toward the two.
    for _ in range(2):
        with pytest.raises(TimeoutError):
            request_checkout(triad.primary, checkout_id, timeout=SHORT_TIMEOUT_S)
    assert count_seats_in_use(triad) == 1
    assert request_checkout(triad.primary, checkout_id)[0] == 200


def test_heal_cancels_remaining_response_drops(triad: FakeTriad) -> None:
    triad.primary.lose_reply(5)
    triad.heal()
    assert request_checkout(triad.primary)[0] == 201


def test_usage_request_does_not_count_toward_dropped_responses(triad: FakeTriad) -> None:
    triad.primary.lose_reply(1, clients_only=True)

    assert request_node(triad.primary, "GET", "/v1/usage")[0] == 200
    # The one dropped response is that of the next write request.
    with pytest.raises(TimeoutError):
        request_checkout(triad.primary, timeout=SHORT_TIMEOUT_S)
