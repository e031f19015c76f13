"""``garbage``: invalid replies."""

from __future__ import annotations

import http.client
import json
from typing import Any

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import answers, in_use, take

pytestmark = pytest.mark.real


@pytest.mark.parametrize(
    "kind, error",
    [
        ("not_http", http.client.BadStatusLine),
        ("not_json", json.JSONDecodeError),
        ("other_shape", KeyError),
    ],
)
def test_a_reply_is_invalid(triad: FakeTriad, kind: Any, error: type[Exception]) -> None:
    """No HTTP, an HTML page, or JSON of another form. The request was executed."""
    triad.primary.garbage(kind, clients_only=True)
    with pytest.raises(error):
        take(triad.primary)[1]["seq"]
    assert in_use(triad) == 1
    triad.heal()
    assert answers(triad.primary)
