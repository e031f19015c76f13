"""``fill``: a pool without free seats."""

from __future__ import annotations

import asyncio

import pytest

from fakeserver import FakeTriad
from fakeserver.faults.synthetic_holders import SyntheticSeatHolder
from fakeserver.model.events import Answer
from palserver.model.requests import Checkout, Renew, Request
from tests.integration.fakeserver.faults.outside import in_use, take

pytestmark = pytest.mark.real


def test_a_pool_that_is_full_stays_full_over_a_failover(triad: FakeTriad) -> None:
    """F, fill; G2: seats-taken with the numbers. After ``heal`` all seats are free."""
    assert take(triad.primary)[0] == 201
    triad.fill("X")
    status, problem = take(triad.primary)
    assert status == 409
    assert problem["code"] == -4
    assert problem["in_use"] == 5
    assert problem["total"] == 5
    assert take(triad.primary, feature="Y")[0] == 201
    term = triad.primary.term
    triad.primary.kill()
    assert take(triad.secondary, after=term)[0] == 409
    triad.heal()
    assert in_use(triad) == 1
    assert not triad.primary.is_running


def test_a_pool_of_more_seats_than_one_checkout_takes_is_filled_and_freed() -> None:
    """In several operations, between which the master sends its heartbeats."""
    with FakeTriad(features={"X": 10_500}, heartbeat_s=2.0) as triad:
        triad.wait_until_serving(30)
        triad.fill("X")
        assert in_use(triad) == 10_500
        triad.heal()
        assert in_use(triad) == 0


def test_the_first_seats_are_renewed_while_a_large_pool_is_filled() -> None:
    """It takes longer than a lease lasts."""
    # By id: the checkouts since its last renewal.
    ages: dict[str, int] = {}

    async def ask(request: Request) -> Answer:
        results: dict[str, object] = {}
        if isinstance(request, Checkout):
            ages.update({each: age + 1 for each, age in ages.items()} | {request.id: 0})
            assert max(ages.values()) <= 1
        elif isinstance(request, Renew):
            ages.update({each: 0 for each in request.ids if each in ages})
            results = {each: {"ttl_s": 1} if each in ages else {} for each in request.ids}
        pools = [{"feature": "X", "total": 5_000, "in_use": 0}]
        return Answer(token=0, status=200, body={"features": pools, "results": results})

    asyncio.run(SyntheticSeatHolder(ask, ttl_s=60).fill("X", "a"))
    assert len(ages) == 5
