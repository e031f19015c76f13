"""``fill``: a pool without free seats."""

from __future__ import annotations

import asyncio

import pytest

from fakeserver import FakeTriad
from fakeserver.faults.synthetic_holders import SyntheticSeatHolder
from fakeserver.model.events import Answer
from palserver.model.requests import Checkout, Renew, Request
from tests.integration.fakeserver.faults.node_requests import count_seats_in_use, request_checkout

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
def test_filled_pool_stays_full_across_failover_until_healed(triad: FakeTriad) -> None:
    # Feature X has five seats. One goes to a real checkout, and the fault fills the rest.
    assert request_checkout(triad.primary)[0] == 201

    triad.fill("X")
    status, problem = request_checkout(triad.primary)
    assert status == 409
    assert problem["code"] == -4  # The FLEXnet error number for a full pool.
    assert problem["in_use"] == 5
    assert problem["total"] == 5
    # Other features are unaffected.
    assert request_checkout(triad.primary, feature="Y")[0] == 201

    term = triad.primary.term
    triad.primary.kill()
    assert request_checkout(triad.secondary, after_term=term)[0] == 409

    # Healing frees only the fault's seats, and restarts no node.
    triad.heal()
    assert count_seats_in_use(triad) == 1
    assert not triad.primary.is_running


def test_large_pool_is_filled_and_freed() -> None:
    """The fault needs several checkouts for this, so that heartbeats can run in between."""
    with FakeTriad(features={"X": 10_500}, heartbeat_s=2.0) as triad:
        triad.wait_until_serving(30)
        triad.fill("X")
        assert count_seats_in_use(triad) == 10_500
        triad.heal()
        assert count_seats_in_use(triad) == 0


def test_fill_renews_earlier_leases_between_checkouts() -> None:
    """Filling a large pool can take longer than the TTL, so the first leases could expire."""
    # A lease's age is the number of checkouts since its last renewal.
    ages: dict[str, int] = {}

    async def stub_master(request: Request) -> Answer:
        """Grant every checkout, but fail if an earlier lease was not renewed since the last one.

        ``ages`` maps each lease ID to the number of checkouts since its last renewal.
        """
        results: dict[str, object] = {}
        if isinstance(request, Checkout):
            ages.update({lease_id: age + 1 for lease_id, age in ages.items()} | {request.id: 0})
            assert max(ages.values()) <= 1
        elif isinstance(request, Renew):
            ages.update({lease_id: 0 for lease_id in request.ids if lease_id in ages})
            results = {
                lease_id: {"ttl_s": 1} if lease_id in ages else {} for lease_id in request.ids
            }

        # One response body serves usage, checkout and renewal requests alike.
        pools = [{"feature": "X", "total": 5_000, "in_use": 0}]
        return Answer(token=0, status=200, body={"features": pools, "results": results})

    asyncio.run(SyntheticSeatHolder(stub_master, ttl_s=60).fill("X", "a"))

    # 5,000 seats at 1,000 per checkout.
    assert len(ages) == 5


@pytest.mark.parametrize("fault", ["fill", "expire"])
def test_fault_for_unknown_feature_is_logged_once(
    triad: FakeTriad, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    for feature in ("X", "MISSPELLED"):
        getattr(triad, fault)(feature)
    triad.primary.play(fault, feature="x")
    warnings = [message for message in caplog.messages if "has no effect" in message]
    assert [text.split()[0] for text in warnings] == [f"{fault}('MISSPELLED')", f"{fault}('x')"]
    assert "X, Y" in warnings[0]
