"""``lose_reply``: requests that are executed and not answered."""

from __future__ import annotations

import uuid

import pytest

from fakeserver import FakeTriad
from tests.integration.fakeserver.faults.outside import SILENCE_S, answers, in_use, take

pytestmark = pytest.mark.real


def test_a_lost_reply_leaves_a_seat_that_is_found_again(triad: FakeTriad) -> None:
    """F, lose_reply; G3: the seat is taken, and a repeated request gets the same one."""
    name = str(uuid.uuid4())
    triad.primary.lose_reply(2)
    assert answers(triad.primary)  # a status request changes nothing and is not counted
    for _ in range(2):
        with pytest.raises(TimeoutError):
            take(triad.primary, name, timeout=SILENCE_S)
    assert in_use(triad) == 1
    assert take(triad.primary, name)[0] == 200
    triad.primary.lose_reply(5)
    triad.heal()
    assert take(triad.primary)[0] == 201
