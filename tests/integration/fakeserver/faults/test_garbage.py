"""``garbage``: malformed responses."""

from __future__ import annotations

import http.client
import json
from typing import Any

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.node_requests import (
    count_seats_in_use,
    request_checkout,
    responds_to_status,
)

pytestmark = pytest.mark.real


@pytest.mark.parametrize(
    "kind, error",
    [
        ("not_http", http.client.BadStatusLine),
        ("not_json", json.JSONDecodeError),
        ("other_shape", KeyError),
    ],
)
def test_garbage_corrupts_response_but_checkout_takes_effect(
    triad: FakeTriad, kind: Any, error: type[Exception]
) -> None:
    triad.primary.garbage(kind, clients_only=True)
    # Depending on the kind, parsing HTTP, parsing JSON or reading the field fails.
    with pytest.raises(error):
        request_checkout(triad.primary)[1]["seq"]
    assert count_seats_in_use(triad) == 1
    triad.heal()
    assert responds_to_status(triad.primary)
